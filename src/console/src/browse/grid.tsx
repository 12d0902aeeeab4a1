import type { ComponentChildren } from 'preact';
import type { Value } from '../api';
import { bytes } from '../format';
import { go } from '../route';
import { type Order, plain, Table } from '../table';
import type { Cell } from './cell';
import type { Row } from './page';
import type { Relation, Structure } from './structure';
import { browseUrl, type View } from './view';

interface Props {
  view: View;
  structure: Structure;
  rows: Row[];
}

/** Shows a page of rows, with links that follow their foreign keys. */
export function Grid({ view, structure: { columns, parents, children }, rows }: Props) {
  const names = columns.map(({ name }) => name);
  // Choose the foreign key that each column links to, and prefer a key that ends with the column. A column that several
  // keys share, such as a tenant id, usually comes first in those keys.
  const parentOf = names.map(
    (name) => parents.find(({ columns }) => columns.at(-1) === name) ?? parents.find(({ columns }) => columns.includes(name)),
  );
  const related = [...parents.filter((parent) => !parentOf.includes(parent)), ...children];

  const urlOf = ({ table, columns, otherColumns }: Relation, row: Row): string | undefined => {
    const cells = columns.map((name) => row[names.indexOf(name)]);
    if (cells.some((cell) => !cell || cell.wholeBytes)) return undefined;
    const filters = otherColumns.map((column, at) => ({ column, operator: 'eq', value: cells[at]!.text }));
    return browseUrl({ table, point: view.point, filters });
  };
  const label = (relation: Relation) =>
    related.some((other) => other !== relation && other.table === relation.table)
      ? `${relation.table} (${relation.otherColumns.join(', ')})`
      : relation.table;
  const link = (relation: Relation | undefined, row: Row, content: ComponentChildren) => {
    const url = relation && urlOf(relation, row);
    return (
      url && (
        <a key={url} href={url} title={`Matching rows of ${relation.table}`}>
          {content}
        </a>
      )
    );
  };

  const values = rows.map((row) => row.map(valueOf));
  const rowOf = (shown: Value[]) => rows[values.indexOf(shown)]!;
  const show = (_: Value, column: number, shown: Value[]) => {
    const content = cellContent(rowOf(shown)[column] ?? null);
    return link(parentOf[column], rowOf(shown), content) ?? content;
  };
  const links = (shown: Value[]) => related.map((relation) => link(relation, rowOf(shown), label(relation)));
  const order = view.sort && { column: names.indexOf(view.sort.column), isUp: view.sort.isUp };
  const onSort = ({ column, isUp }: Order) => go(browseUrl({ ...view, sort: { column: names[column]!, isUp }, position: undefined }));
  return (
    <Table
      columns={names}
      notes={columns.map(({ type }) => type.toLowerCase())}
      rows={values}
      show={show}
      sorting={{ order, onSort }}
      extra={related.length ? { title: 'Related rows', show: links } : undefined}
    />
  );
}

/**
 * Returns a value from which `Table` picks a cell's alignment and width. The value may be rounded, but it isn't
 * displayed.
 */
function valueOf(cell: Cell | null): Value {
  return cell && (cell.type === 'number' ? Number(cell.text) : cell.text);
}

function cellContent(cell: Cell | null): ComponentChildren {
  if (!cell) return plain(null);
  const text = cell.type === 'blob' ? <i>{cell.text}</i> : cell.text;
  if (!cell.wholeBytes) return text;
  return (
    <>
      <i>(start of {bytes(cell.wholeBytes)})</i> {text}…
    </>
  );
}
