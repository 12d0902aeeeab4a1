import { useRef, useState } from 'preact/hooks';
import { type Filter, OPERATORS, takesValue } from './filter';
import type { Column } from './structure';

interface Props {
  columns: Column[];
  filters: Filter[];
  onChange: (filters: Filter[]) => void;
}

/** Adds and removes filters. A filter may scan the whole table, so it is applied on Enter, not on each keystroke. */
export function FilterBar({ columns, filters, onChange }: Props) {
  const [chosen, setChosen] = useState<string>();
  const [operator, setOperator] = useState('contains');
  const [value, setValue] = useState('');
  const submitRef = useRef<HTMLButtonElement>(null);
  const column = (columns.find(({ name }) => name === chosen) ?? columns[0])?.name;
  const add = (event: Event) => {
    event.preventDefault();
    if (column === undefined || (operator === 'contains' && !value)) return;
    onChange([...filters, { column, operator, value: takesValue(operator) ? value : '' }]);
    setValue('');
  };
  const remove = (filter: Filter) => {
    onChange(filters.filter((other) => other !== filter));
    // The focused button disappears with its filter, so move the focus to the submit button.
    submitRef.current?.focus();
  };
  return (
    <form class="bar filters" role="search" onSubmit={add}>
      <select aria-label="Column" value={column} onChange={(event) => setChosen(event.currentTarget.value)}>
        {columns.map(({ name }) => (
          <option key={name} value={name}>
            {name}
          </option>
        ))}
      </select>
      <select aria-label="Operator" value={operator} onChange={(event) => setOperator(event.currentTarget.value)}>
        {[...OPERATORS].map(([name, label]) => (
          <option key={name} value={name}>
            {label}
          </option>
        ))}
      </select>
      <input
        aria-label="Value"
        placeholder="Value"
        size={14}
        autocapitalize="off"
        disabled={!takesValue(operator)}
        value={value}
        onInput={(event) => setValue(event.currentTarget.value)}
      />
      <button ref={submitRef}>Filter</button>
      {filters.map((filter, at) => (
        <button key={at} type="button" class="chip" aria-label={`Remove the filter ${describe(filter)}`} onClick={() => remove(filter)}>
          {describe(filter)} ×
        </button>
      ))}
    </form>
  );
}

function describe({ column, operator, value }: Filter): string {
  return `${column} ${OPERATORS.get(operator) ?? operator}${takesValue(operator) ? ` ${value || "''"}` : ''}`;
}
