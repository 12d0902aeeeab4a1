import { quote } from './api';

/** The options of `.import` by their names. An empty text or `false` leaves the matter to the node. */
export type Options = Record<string, string | boolean>;

/** A control: a list of values with their labels, a field with its placeholder, or a checkbox. */
type Control = [option: string, label: string, input?: Record<string, string> | string];

const CONTROLS: Control[] = [
  ['separator', 'Separator', { ',': 'Comma', ';': 'Semicolon', tab: 'Tab', '|': 'Bar', ':': 'Colon' }],
  ['decimal', 'Numbers', { point: '1,234.5', comma: '1.234,5' }],
  ['dates', 'Dates', { dmy: 'Day first', mdy: 'Month first', ymd: 'Year first' }],
  ['blobs', 'BLOBs', { hex: 'Hex', base64: 'Base64', text: 'Not encoded' }],
  ['encoding', 'Encoding', 'windows-1252'],
  ['sheet', 'Sheet', 'The largest'],
  ['skip', 'Lines to skip', '2'],
  ['without', 'Lines to leave out', '2,9'],
  ['null', 'Text for NULL', 'NA'],
  ['no-names', 'No line with names'],
  ['no-quotes', 'Keep all quotes'],
  ['escapes', 'Decode backslashes'],
  ['no-escapes', 'Keep backslashes'],
  ['uneven', 'Allow uneven rows'],
  ['all', 'Keep totals, empty rows'],
  ['text', 'Store everything as text'],
];

/** Returns the options in the syntax of the shell, which the node takes. */
export function optionsText(options: Options): string {
  const chosen = Object.entries(options).filter(([, value]) => value);
  return chosen.map(([name, value]) => (typeof value === 'string' ? `--${name} ${quote(value)}` : `--${name}`)).join(' ');
}

/** Each control shows the name of its option, because the node's messages use these. */
export function OptionControls({ options, onChange }: { options: Options; onChange: (options: Options) => void }) {
  const control = ([name, label, input]: Control) => {
    const set = (value: string | boolean) => onChange({ ...options, [name]: value });
    const value = String(options[name] ?? '');
    return (
      <label key={name}>
        <span>
          {label} <code>--{name}</code>
        </span>
        {input === undefined && <input type="checkbox" checked={!!options[name]} onChange={(event) => set(event.currentTarget.checked)} />}
        {typeof input === 'string' && <input placeholder={input} value={value} onInput={(event) => set(event.currentTarget.value)} />}
        {typeof input === 'object' && (
          <select value={value} onChange={(event) => set(event.currentTarget.value)}>
            {Object.entries({ '': 'Detect', ...input }).map(([value, text]) => (
              <option key={value} value={value}>
                {text}
              </option>
            ))}
          </select>
        )}
      </label>
    );
  };
  return (
    <fieldset class="options">
      <legend>How to read the file</legend>
      {CONTROLS.map(control)}
    </fieldset>
  );
}
