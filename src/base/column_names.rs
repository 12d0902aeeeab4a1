//! Names for the columns of a result where each name can stand only once, as in a JSON object.

use std::collections::HashMap;

/// Returns a name for each column that no other has. Of several columns with the same name the last keeps it, because
/// that is the one that rqlite's clients get. The others are numbered: `id:1`, `id:2`, `id`.
pub fn distinct<S: AsRef<str>>(names: &[S]) -> Vec<String> {
    let last: HashMap<&str, usize> = names.iter().enumerate().map(|(at, name)| (name.as_ref(), at)).collect();
    let mut numbers: HashMap<&str, usize> = HashMap::new();
    let distinct = |(at, name): (usize, &S)| {
        let (name, last_at) = last.get_key_value(name.as_ref()).expect("each name is listed");
        if *last_at == at {
            return name.to_string();
        }
        let number = numbers.entry(name).or_default();
        loop {
            *number += 1;
            let numbered = format!("{name}:{number}");
            if !last.contains_key(numbered.as_str()) {
                return numbered;
            }
        }
    };
    names.iter().enumerate().map(distinct).collect()
}

#[cfg(test)]
mod tests {
    use super::distinct;

    #[test]
    fn no_two_columns_get_the_same_name() {
        assert_eq!(distinct(&["id", "name"]), ["id", "name"]);
        assert_eq!(distinct(&["id", "name", "id", "id"]), ["id:1", "name", "id:2", "id"]);
        assert_eq!(distinct(&["a", "a", "a:1", "a:1"]), ["a:2", "a", "a:1:1", "a:1"]);
    }
}
