//! Reads the content of a database with stock SQLite.

use std::path::Path;

use generator::lines::Lines;

use crate::system_sqlite::{self, exactly};

/// A script that generates a query for each table, and then runs these queries. It works whatever a migration has done
/// to the schema.
const SCRIPT: &str = r#"
CREATE TEMP VIEW listed AS SELECT l.*, sql, printf('"%w"', l.name) AS quoted, l.type = 'virtual' AND sql LIKE '% USING fts%' AS is_search,
    l.type = 'virtual' AND (sql LIKE '%content=%' OR sql LIKE '%content =%') AS is_index,
    (SELECT min(column1) FROM (VALUES('rowid'), ('oid'), ('_rowid_')) WHERE column1 NOT IN (SELECT name FROM pragma_table_xinfo(l.name))) AS id
  FROM pragma_table_list l JOIN main.sqlite_schema s ON s.name = l.name AND s.type = 'table'
  WHERE schema = 'main' AND l.type IN ('table', 'virtual') AND l.name NOT GLOB 'sqlite_*';
.output QUERIES
SELECT printf('SELECT ''row'', ''%s'', %s || %s FROM %s;', hex(name),
    (SELECT group_concat(CASE WHEN hidden THEN '''='' || ' WHEN pk THEN '''*'' || ' WHEN c.name = 'NUMBER' THEN '''#'' || ' ELSE '' END
      || replace(EXACTLY, '#', printf('"%w"', c.name)), ', ') FROM pragma_table_xinfo(listed.name) c WHERE hidden <> 1),
    iif(wr, '''@''', iif(type = 'virtual', '''/'' || rowid || ''@''', '''@'' || ' || id)), quoted) FROM listed WHERE NOT is_index;
SELECT printf('SELECT ''found'', ''%s'', ''%s'', rowid || ''@'' || %s FROM %s WHERE %s MATCH ''%s'';', hex(name), column1,
    iif(sql LIKE '%fts5%', 'round(rank, 12)', ''''''), quoted, quoted, column1)
  FROM listed, (VALUES('apple'), ('banana'), ('cherry'), ('running'), ('Grüße'), ('東京')) WHERE is_search;
SELECT printf('SELECT ''orphans'', ''%s'', rowid, fkid FROM pragma_foreign_key_check(%Q);', hex(name), name) FROM listed WHERE sql LIKE '%REFERENCES%';
SELECT 'SELECT ''counter'', hex(name), seq FROM sqlite_sequence;' FROM sqlite_schema WHERE name = 'sqlite_sequence';
SELECT printf('INSERT INTO %s(%s, rank) VALUES(''integrity-check'', 1); SELECT ''sound'', ''%s'' WHERE changes();', quoted, quoted, hex(name))
  FROM listed WHERE sql LIKE '% USING fts5%';
SELECT printf('SELECT ''sound'', ''%s'' WHERE rtreecheck(%Q) = ''ok'';', hex(name), name) FROM listed WHERE type = 'virtual' AND NOT is_search;
.output stdout
SELECT 'schema', hex(tbl_name), type, hex(name), hex(sql) FROM main.sqlite_schema WHERE name NOT GLOB 'sqlite_s*';
SELECT 'pragma', '', * FROM pragma_user_version;
SELECT 'damage', '', * FROM pragma_integrity_check WHERE integrity_check <> 'ok' AND integrity_check NOT LIKE '%FTS%';
.read QUERIES
"#;

/// Reads the database after running `writes` in it.
pub fn read(file: &Path, writes: &str) -> Lines {
    let queries = file.with_extension("sql");
    let script = SCRIPT
        .replace("NUMBER", generator::NUMBER)
        .replace("QUERIES", &queries.display().to_string())
        .replace("EXACTLY", &generator::literal(&exactly("#")));
    // Errors are expected. A write may violate a constraint, and a check may fail because a migration has dropped a
    // table, in which case the check's lines are missing.
    let (lines, _) = system_sqlite::try_run(file, format!("PRAGMA synchronous=OFF;\n{writes}{script}"));
    let lines: Lines = lines.lines().map(|line| (line.to_string(), 1)).collect();
    assert!(lines.only(&["pragma"]).size() == 1, "{}: {lines:?}", file.display());
    lines
}
