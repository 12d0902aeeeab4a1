/** Builds SQL with bound parameters. The table that is browsed has the alias `t`. */
import { quote } from '../api';

/** Names a column. Without the alias, SQLite would take an unknown name for a string. */
export function columnSql(name: string): string {
  return `t.${quote(name)}`;
}

/** The parameters of a statement. Each method adds one, and returns the SQL that stands for it. */
export class Parameters {
  readonly values: string[] = [];

  /** The API takes a string such as `x'00'` for a BLOB, so a text travels behind another character. */
  text(text: string): string {
    return `substr(${this.add(`.${text}`)}, 2)`;
  }

  /** JavaScript would round a large integer, so SQLite reads the digits. The `+` removes the affinity of the cast. */
  number(digits: string, type: 'INTEGER' | 'REAL' | 'NUMERIC'): string {
    return `+CAST(${this.add(digits)} AS ${type})`;
  }

  blob(hex: string): string {
    return `unhex(${this.add(hex)})`;
  }

  private add(value: string): string {
    return `?${this.values.push(value)}`;
  }
}
