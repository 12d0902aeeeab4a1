/** Builds SQL with bound parameters. The table that is browsed has the alias `t`. */
import { quote } from '../api';

/**
 * Returns a column's name, qualified with the alias. Without the alias, SQLite would treat an unknown name as a string
 * literal.
 */
export function columnSql(name: string): string {
  return `t.${quote(name)}`;
}

/** The parameters of a statement. Each method adds one, and returns the SQL that stands for it. */
export class Parameters {
  readonly values: string[] = [];

  /**
   * The API interprets a string such as `x'00'` as a BLOB. To prevent that, the string is sent with a prefix character,
   * which the SQL removes again.
   */
  text(text: string): string {
    return `substr(${this.add(`.${text}`)}, 2)`;
  }

  /**
   * JavaScript would round a large integer, so the digits are sent as a string, and SQLite converts them. The `+`
   * removes the affinity of the cast.
   */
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
