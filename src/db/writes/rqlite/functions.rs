//! The SQL functions that rqlite has. A write that called any other has failed in rqlite, and must fail in the replay.
//! The list names what is there, so that it stays right when our own SQLite gains a function.

use crate::SqlError;
use crate::binding::connection::Connection;

/// The built-in functions of SQLite 3.53 to 3.55 with the compile options of rqlite v10.
const BUILT_IN: &str = "\
    -> ->> abs avg changes char coalesce concat concat_ws count cume_dist current_date current_time \
    current_timestamp date datetime dense_rank first_value format glob group_concat hex if ifnull iif instr json \
    json_array json_array_insert json_array_length json_error_position json_extract json_group_array \
    json_group_object json_insert json_object json_patch json_pretty json_quote json_remove json_replace \
    json_set json_type json_valid jsonb jsonb_array jsonb_array_insert jsonb_extract jsonb_group_array \
    jsonb_group_object jsonb_insert jsonb_object jsonb_patch jsonb_remove jsonb_replace jsonb_set julianday lag \
    last_insert_rowid last_value lead length like likelihood likely load_extension lower ltrim max min nth_value \
    ntile nullif octet_length percent_rank printf quote random randomblob rank replace round row_number rtrim \
    sign sqlite_compileoption_get sqlite_compileoption_used sqlite_log sqlite_source_id sqlite_version strftime \
    string_agg substr substring subtype sum time timediff total total_changes trim typeof unhex unicode unistr \
    unistr_quote unixepoch unlikely upper zeroblob";

/// Only v10 is known to lack these.
const MATH: &str = "\
    acos acosh asin asinh atan atan2 atanh ceil ceiling cos cosh degrees exp floor ln log log10 log2 mod pi pow \
    power radians sin sinh sqrt tan tanh trunc";

/// Removes the built-in functions that rqlite lacks, unless an extension has added a function of the same name.
pub(super) fn remove_others(connection: &Connection, is_v10: bool) -> Result<(), SqlError> {
    let only_built_in = "SELECT name, narg FROM pragma_function_list WHERE builtin \
                         AND name NOT IN (SELECT lower(name) FROM pragma_function_list WHERE NOT builtin)";
    let mut statement = connection.raw.prepare(only_built_in)?;
    let functions: Vec<(String, i32)> = statement.query_map([], |row| row.try_into())?.collect::<Result<_, _>>()?;
    let theirs: Vec<&str> = BUILT_IN.split(' ').chain(MATH.split(' ').filter(|_| !is_v10)).collect();
    for (name, arguments) in functions.iter().filter(|(name, _)| !theirs.contains(&name.as_str())) {
        connection.raw.remove_function(name.as_str(), *arguments)?;
    }
    Ok(())
}
