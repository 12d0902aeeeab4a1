/** Reads what the browser must know about a table: its columns, what identifies a row, and its foreign keys. */
import { literal, query, rows, type Source } from '../api';

export interface Column {
  name: string;
  type: string;
}

/** A column by which rows are ordered. */
export interface Term {
  name: string;
  collation?: string;
}

/** A foreign key, seen from this table. `columns` here match `otherColumns` in `table`. */
export interface Relation {
  table: string;
  columns: string[];
  otherColumns: string[];
}

export interface Structure {
  columns: Column[];
  /** Columns that are unique together, and never NULL. Views and some virtual tables have none. */
  key: Term[];
  parents: Relation[];
  children: Relation[];
  /** Whether the node itself has answered, because there is no leader. */
  isLocal: boolean;
}

/**
 * Matches the virtual tables whose rowid identifies a row. Other virtual tables may just number the rows of each query.
 */
const HAS_STABLE_ROWID = /\bUSING\s+(fts[345]|rtree|rtree_i32|geopoly)\b/i;

/** A column of a foreign key. `to` is null if the parent lacks the table or the column. */
type KeyPart = [child: string, id: number, parent: string, from: string, to: string | null, isFromHere: number, isToHere: number];

export async function readStructure(table: string, source: Source): Promise<Structure> {
  const name = literal(table);
  const isChild = `m.name = ${name} COLLATE NOCASE`;
  const isParent = `f."table" = ${name} COLLATE NOCASE`;
  const { results, isLocal } = await query(
    [
      `SELECT l.type, l.wr, m.sql FROM pragma_table_list(${name}) l LEFT JOIN sqlite_schema m ON m.name = l.name AND m.type = 'table'`,
      `SELECT name, type, pk, hidden FROM pragma_table_xinfo(${name})`,
      `SELECT x.name, x.coll FROM pragma_index_list(${name}) i, pragma_index_xinfo(i.name) x WHERE i.origin = 'pk' AND x.key ORDER BY x.seqno`,
      // A foreign key that names no parent columns refers to the parent's primary key.
      `SELECT m.name, f.id, f."table", f."from", (SELECT name FROM pragma_table_xinfo(f."table") ` +
        `WHERE iif(f."to" IS NULL, pk = f.seq + 1, name = f."to" COLLATE NOCASE)), ${isChild}, ${isParent} ` +
        `FROM sqlite_schema m, pragma_foreign_key_list(m.name) f WHERE m.type = 'table' AND (${isChild} OR ${isParent}) ` +
        'ORDER BY m.name, f.id DESC, f.seq',
    ],
    source,
  );
  const [type, isWithoutRowid, sql] = rows(results[0])[0] ?? [];
  if (!type) throw new Error(`There is no table ${table}.`);
  const all = (rows(results[1]) as [string, string, number, number][]).map(([name, type, pk, hidden]) => ({ name, type, pk, hidden }));
  const indexed = (rows(results[2]) as [string, string][]).map(([name, collation]) => ({ name, collation }));

  const key = (): Term[] => {
    if (type === 'view' || (type === 'virtual' && !HAS_STABLE_ROWID.test(String(sql)))) return [];
    if (isWithoutRowid) return indexed;
    // A primary key without an index is an alias of the rowid. Any other primary key may be NULL in several rows, so
    // the rowid is used instead.
    const alias = indexed.length ? undefined : all.find(({ pk }) => pk)?.name;
    const rowid = alias ?? ['rowid', '_rowid_', 'oid'].find((rowid) => all.every(({ name }) => name.toLowerCase() !== rowid));
    return rowid === undefined ? [] : [{ name: rowid }];
  };
  // `hidden` is 1 for the hidden columns of a virtual table, and 2 or 3 for generated columns, which are shown.
  const columns = all.filter(({ hidden }) => hidden !== 1);
  return { columns, key: key(), ...relations(rows(results[3]) as KeyPart[]), isLocal };
}

function relations(parts: KeyPart[]): Pick<Structure, 'parents' | 'children'> {
  const parents: Relation[] = [];
  const children: Relation[] = [];
  for (const [child, id, parent, , , isFromHere, isToHere] of parts.filter(isFirstOfKey)) {
    const key = parts.filter((part) => part[0] === child && part[1] === id);
    const from = key.map((part) => part[3]);
    const to = key.flatMap((part) => part[4] ?? []);
    if (to.length < from.length) continue;
    if (isFromHere) parents.push({ table: parent, columns: from, otherColumns: to });
    if (isToHere) children.push({ table: child, columns: to, otherColumns: from });
  }
  return { parents, children };
}

function isFirstOfKey([child, id]: KeyPart, at: number, parts: KeyPart[]): boolean {
  return parts[at - 1]?.[0] !== child || parts[at - 1]?.[1] !== id;
}
