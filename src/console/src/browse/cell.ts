/** Fetches a value with its exact type and digits. Of a huge value, only the beginning is fetched. */

export interface Cell {
  type: 'number' | 'text' | 'blob';
  /** The value as one would type it in a filter. A BLOB is `x'0aff'`. */
  text: string;
  /** The size of the whole value, if `text` is only its beginning. */
  wholeBytes?: number;
}

const TEXT_LENGTH_MAX = 10_000;
const BLOB_BYTES_MAX = 64;

/**
 * Returns SQL that encodes a value for `parseCell`: a letter for the type, the full size if the value is truncated, a
 * colon, and the value.
 */
export function cellSql(column: string): string {
  const size = `octet_length(${column})`;
  return (
    `CASE typeof(${column}) WHEN 'null' THEN NULL ` +
    `WHEN 'text' THEN 't' || iif(length(${column}) > ${TEXT_LENGTH_MAX} OR ${size} > ${4 * TEXT_LENGTH_MAX}, ` +
    `${size} || ':' || substr(${column}, 1, ${TEXT_LENGTH_MAX}), ':' || ${column}) ` +
    `WHEN 'blob' THEN 'b' || iif(${size} > ${BLOB_BYTES_MAX}, ${size}, '') || ':' || hex(substr(${column}, 1, ${BLOB_BYTES_MAX})) ` +
    `ELSE 'n:' || quote(${column}) END`
  );
}

export function parseCell(encoded: string): Cell {
  const colon = encoded.indexOf(':');
  const wholeBytes = Number(encoded.slice(1, colon)) || undefined;
  const text = encoded.slice(colon + 1);
  if (encoded[0] === 'b') return { type: 'blob', text: `x'${text.toLowerCase()}${wholeBytes ? '' : "'"}`, wholeBytes };
  return { type: encoded[0] === 'n' ? 'number' : 'text', text, wholeBytes };
}
