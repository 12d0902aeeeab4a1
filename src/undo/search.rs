//! Keeps full-text indexes that don't store their own texts consistent with the reverted rows.
//!
//! If such an index hasn't been written to since the write, its shadow tables are reverted like any other tables.
//! Otherwise single documents are removed and added. The result of that can only be proved for FTS5, which can list the
//! position of each word.

use std::cell::OnceCell;
use std::cmp::Ordering;
use std::hash::{DefaultHasher, Hash, Hasher};

use rusqlite::{Rows, ffi};

use super::fate::{Fate, STAYS};
use super::pairs::{Pair, Way};
use super::plan::Plan;
use super::rewrites::LATER;
use super::schema::{Object, Table, column};
use super::states::{BEFORE, NOW, State, States};
use super::{Error, Planner, Result, list, numbered};
use rqlite_base::sql::{VirtualTable, identifier, literal};

/// A full-text index that doesn't store its own texts, and that the write has changed.
pub(super) struct Search {
    pub name: String,
    /// Its position in the old schema.
    number: usize,
    /// Whether the index is unchanged since the write.
    pub is_unwritten: bool,
    feeders: Vec<String>,
    is_fts5: bool,
    is_contentless: bool,
    /// The names of two scratch tables: one lists the documents that the write has changed, and the other those that
    /// later writes have changed.
    documents: OnceCell<[String; 2]>,
}

fn refusal(index: &str, why: &str) -> Error {
    Error::Refused(format!("the full-text index {index} can't be kept in step: {why}"))
}

impl Search {
    /// Returns the scratch table of the documents that the write has changed, if they are reverted one by one, and no table
    /// has their texts.
    pub(super) fn own_documents(&self) -> Option<&str> {
        self.documents.get().filter(|_| self.feeders.is_empty()).map(|[written, _]| written.as_str())
    }

    fn name_in_plan(&self, kind: &str) -> String {
        format!("{kind}_{}", self.number)
    }

    fn shadow(&self, state: &str, suffix: &str) -> String {
        column(state, &format!("{}_{suffix}", self.name))
    }
}

impl States {
    /// Whether the table and the columns exist from which an index reads its texts.
    fn has_texts(&self, state: State, index: &str) -> Result<bool> {
        match self.exists(&column(state, index)) {
            Err(Error::Sql(error)) if error.primary() == ffi::SQLITE_ERROR => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Creates a virtual table that lists the position of each word in an FTS5 index, and returns its name.
    fn words(&self, state: State, index: &str) -> Result<String> {
        let name = format!("temp.{}", self.new_name());
        self.run(&format!("CREATE VIRTUAL TABLE {name} USING fts5vocab({state}, {}, instance)", literal(index)))?;
        Ok(name)
    }

    /// Creates a scratch table of the documents that differ between two states of an FTS5 index, and returns its name.
    /// This reads the whole index.
    fn differing_documents(&self, search: &Search, states: [State; 2]) -> Result<String> {
        let name = format!("main.{}", self.new_name());
        self.run(&format!("CREATE TABLE {name}(doc INTEGER PRIMARY KEY)"))?;
        if self.is_untouched(states[0], states[1], [&search.name; 2]) {
            return Ok(name);
        }
        // Compare the sizes too, because a document without words appears only in the table `_docsize`.
        for [one, other] in
            [states, [states[1], states[0]]].map(|states| states.map(|state| search.shadow(state, "docsize")))
        {
            let differs = format!("NOT EXISTS(SELECT 1 FROM {other} WHERE id=o.id AND sz=o.sz)");
            self.run(&format!("INSERT OR IGNORE INTO {name} SELECT id FROM {one} o WHERE {differs}"))?;
        }
        let raw = &self.connection.raw;
        let words = [self.words(states[0], &search.name)?, self.words(states[1], &search.name)?];
        let [one, other] = words.map(|words| raw.prepare(&format!("SELECT term, doc, col, offset FROM {words}")));
        let mut one = one?;
        let mut other = other?;
        let mut insert = raw.prepare(&format!("INSERT OR IGNORE INTO {name} VALUES(?)"))?;
        let mut lists = [Postings::new(one.raw_query())?, Postings::new(other.raw_query())?];
        let mut heads = [lists[0].next()?, lists[1].next()?];
        loop {
            let (order, doc) = match &heads {
                [None, None] => return Ok(name),
                [Some(one), None] => (Ordering::Less, Some(one.doc)),
                [None, Some(other)] => (Ordering::Greater, Some(other.doc)),
                [Some(one), Some(other)] => match (&one.term, one.doc).cmp(&(&other.term, other.doc)) {
                    Ordering::Equal => (Ordering::Equal, (one.places != other.places).then_some(one.doc)),
                    order => (order, Some(if order.is_lt() { one.doc } else { other.doc })),
                },
            };
            doc.map(|doc| insert.execute([doc])).transpose()?;
            for side in [order.is_le().then_some(0), order.is_ge().then_some(1)].into_iter().flatten() {
                heads[side] = lists[side].next()?;
            }
        }
    }
}

/// A word in a document, with a hash of its positions there.
struct Posting {
    term: Vec<u8>,
    doc: i64,
    places: u64,
}

/// Reads the postings of an index in its order.
struct Postings<'a> {
    rows: Rows<'a>,
    ahead: Option<Posting>,
}

impl<'a> Postings<'a> {
    fn new(rows: Rows<'a>) -> Result<Self> {
        let mut postings = Self { rows, ahead: None };
        postings.next()?;
        Ok(postings)
    }

    fn next(&mut self) -> Result<Option<Posting>> {
        while let Some(row) = self.rows.next()? {
            let term = row.get_ref(0)?.as_bytes().unwrap_or_default();
            let doc = row.get(1)?;
            let mut hasher = DefaultHasher::new();
            (row.get_ref(2)?.as_bytes().ok(), row.get::<_, Option<i64>>(3)?).hash(&mut hasher);
            match &mut self.ahead {
                Some(same) if same.doc == doc && same.term == term => {
                    same.places = same.places.wrapping_add(hasher.finish())
                }
                ahead => return Ok(ahead.replace(Posting { term: term.into(), doc, places: hasher.finish() })),
            }
        }
        Ok(self.ahead.take())
    }
}

impl Planner<'_> {
    pub(super) fn find_searches(&mut self) -> Result<()> {
        let states = self.states;
        let before = states.schema(BEFORE);
        let after = states.schema(states.after);
        for (number, index) in before.objects.iter().enumerate() {
            let Some(content) = index.content() else { continue };
            let feeders: Vec<String> =
                [before, after].iter().flat_map(|schema| schema.feeders(index)).map(String::from).collect();
            let is_wanted = feeders.iter().chain([&index.name]).any(|name| self.migration.wants(name));
            if !is_wanted || !after.has(index) || !states.schema(NOW).has(index) {
                continue;
            }
            // Even an index that the write hasn't touched is affected if the write has changed its texts, and a later
            // write has brought the index up to date.
            if states.is_untouched(BEFORE, states.after, [&index.name; 2])
                && (states.is_untouched(states.after, NOW, [&index.name; 2]) || !self.changes_texts(index, &content)?)
            {
                continue;
            }
            let mut is_unwritten = true;
            for shadow in after.shadows(&index.name) {
                is_unwritten = is_unwritten && states.is_unwritten_since(states.after, &shadow.name)?;
            }
            let is_fts5 = VirtualTable::of(&index.sql).is_some_and(|table| table.module == "fts5");
            let name = index.name.clone();
            let is_contentless = content.is_empty();
            self.searches.push(Search {
                name,
                number,
                is_unwritten,
                feeders,
                is_fts5,
                is_contentless,
                documents: OnceCell::new(),
            });
        }
        Ok(())
    }

    /// Finds the affected indexes again, after `now` has advanced to a newer state.
    pub(super) fn find_searches_again(&mut self) -> Result<()> {
        let earlier = std::mem::take(&mut self.searches);
        self.find_searches()?;
        // The shadow tables of an index only have pairs if the index was already found, and unwritten, when the plan
        // was made. Without those pairs it can't be reverted as a whole.
        for search in &mut self.searches {
            search.is_unwritten &= earlier.iter().any(|earlier| earlier.name == search.name && earlier.is_unwritten);
        }
        Ok(())
    }

    /// Returns the names of the full-text indexes that the undo has to keep consistent, and of the tables that feed
    /// them.
    pub(super) fn search_tables(&self) -> Vec<String> {
        let target = &self.migration.target;
        let mut names = Vec::new();
        for index in target.objects.iter().filter(|index| index.content().is_some()) {
            let own = [target.feeders(index), vec![&index.name]].concat();
            let is_changed = self.searches.iter().any(|search| search.name == index.name)
                || self.migration.created.contains(&index)
                || self.pairs.iter().any(|pair| own.contains(&&*pair.table().name));
            names.extend(own.into_iter().filter(|_| is_changed).map(String::from));
        }
        names
    }

    /// Keeps a merged row if both the write and a later write have changed its document. No state of the index has ever
    /// had the merged text, so there would be nothing to compare the result with.
    pub(super) fn keep_reindexed(&self) -> Result<()> {
        for search in self.searches.iter().filter(|search| !search.is_unwritten) {
            let merged = format!("fate={} AND merged NOT NULL AND {}", Fate::GoesBack, self.feeding(&search.feeders));
            if self.states.exists(&format!("main.change WHERE {merged}"))? {
                let [written, later] = self.documents(search)?;
                let rows = format!("{merged} AND b0 IN {written} AND b0 IN {later}");
                self.states.run(&format!("UPDATE main.change SET fate={} WHERE {rows}", Fate::Reindexed))?;
            }
        }
        Ok(())
    }

    /// Whether the write has changed the texts of `index` in its `content`.
    fn changes_texts(&self, index: &Object, content: &str) -> Result<bool> {
        let states = self.states;
        let [before, after] = [BEFORE, states.after].map(|state| states.schema(state));
        let is_untouched = |name: &&str| states.is_untouched(BEFORE, states.after, [name; 2]);
        let is_same = |name: &&str| before.named(name) == after.named(name);
        let feeders = before.feeders(index);
        if content.is_empty() || feeders.iter().all(is_untouched) {
            return Ok(false);
        }
        let has_same_schema = feeders.iter().chain([&content]).all(is_same);
        if !has_same_schema {
            if !states.has_texts(BEFORE, &index.name)? {
                return Ok(false);
            }
            if !states.has_texts(states.after, &index.name)? {
                if !states.has_texts(NOW, &index.name)? {
                    return Err(refusal(&index.name, "it was written to while its texts were missing"));
                }
                // The texts that are back by now are other ones.
                return Ok(true);
            }
        }
        for [one, other] in [[BEFORE, states.after], [states.after, BEFORE]] {
            let own = states.table(one, &index.name)?;
            let others = states.table(other, &index.name)?;
            // If the documents have the rowids of the content table, only the rows that differ in that table need to be
            // compared.
            let mut source = format!("{} f", own.path());
            if let Some(table) = before.table(content).filter(|table| table.is_stored())
                && has_same_schema
            {
                let from = states.table(one, &table.name)?;
                let to = states.table(other, &table.name)?;
                let definition = VirtualTable::of(&index.sql).expect("it has a content");
                let is_key = |name: &str| name.eq_ignore_ascii_case(definition.content_rowid());
                let is_column = states.columns(one, &table.name)?.iter().any(|column| is_key(&column.name));
                if from.has_rowid && (!is_column || is_key(&from.place[0].name)) {
                    let Some(rows) = states.differing(&from, Some(&to))? else { continue };
                    source = format!("{rows} r CROSS JOIN {source} ON f.rowid=r.p0");
                }
            }
            let same = format!("t.rowid=f.rowid AND {}={}", others.print("t"), own.print("f"));
            if states.exists(&format!("{source} WHERE NOT EXISTS(SELECT 1 FROM {} t WHERE {same})", others.path()))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn feeding(&self, feeders: &[impl AsRef<str>]) -> String {
        let is_feeding = |pair: &&Pair| feeders.iter().any(|name| name.as_ref() == pair.table().name);
        format!("pair IN ({})", list(self.pairs.iter().filter(is_feeding).map(|pair| pair.number.to_string())))
    }

    /// Whether the undo keeps a row that may be in the index.
    fn holds_rows(&self, search: &Search) -> Result<bool> {
        let feeding = if search.feeders.is_empty() { "TRUE".into() } else { self.feeding(&search.feeders) };
        let is_left_out = self.left_out.iter().any(|name| search.feeders.is_empty() || search.feeders.contains(name));
        Ok(is_left_out || self.states.exists(&format!("main.change WHERE {STAYS} AND {feeding}"))?)
    }

    /// Whether the index is reverted as a whole, by its shadow tables, and not document by document.
    fn is_whole(&self, search: &Search) -> Result<bool> {
        Ok(search.is_unwritten
            && search.feeders.iter().all(|name| self.migration.wants(name))
            && !self.holds_rows(search)?)
    }

    /// Whether `pair` is a shadow table of an index that is reverted document by document. The rows of such a table
    /// aren't written directly.
    pub(super) fn is_left_to_search(&self, pair: &Pair) -> Result<bool> {
        let owner = pair.owner.as_ref().filter(|_| !pair.table().name.ends_with("_config"));
        self.searches
            .iter()
            .find(|search| Some(&search.name) == owner)
            .map_or(Ok(false), |search| Ok(!self.is_whole(search)?))
    }

    /// Returns the scratch tables of [`Search::documents`], and creates them at the first call.
    fn documents<'s>(&self, search: &'s Search) -> Result<&'s [String; 2]> {
        let states = self.states;
        if search.documents.get().is_none() {
            if !search.is_fts5 || states.schema(NOW).table(&format!("{}_docsize", search.name)).is_none() {
                return Err(refusal(
                    &search.name,
                    "only a part of it would go back, which needs FTS5 with columnsize=1",
                ));
            }
            let written = states.differing_documents(search, [BEFORE, states.after])?;
            let later = states.differing_documents(search, [states.after, NOW])?;
            if states.has_rewrites {
                let rewritten =
                    format!("{LATER}.rewritten WHERE name={} AND typeof(row)='integer'", literal(&search.name));
                states.run(&format!("INSERT OR IGNORE INTO {later} SELECT row FROM {rewritten}"))?;
            }
            search.documents.get_or_init(|| [written, later]);
        }
        Ok(search.documents.get().expect("they were just found"))
    }

    /// Returns a query for the documents that are reverted.
    fn going_documents(&self, search: &Search) -> Result<String> {
        let [written, later] = self.documents(search)?;
        let rowids = |place| {
            format!(
                "SELECT {place} FROM main.change WHERE {STAYS} AND {} AND {place} NOT NULL",
                self.feeding(&search.feeders)
            )
        };
        Ok(format!(
            "SELECT doc FROM {written} WHERE doc NOT IN {later} AND doc NOT IN ({} UNION {})",
            rowids("b0"),
            rowids("a0")
        ))
    }

    /// Returns a query for the `documents` that the index has in `state`: an id for the plan, the rowid, and the texts.
    fn texts(&self, search: &Search, table: &Table, state: State, documents: &str) -> Result<String> {
        let rows = format!("({documents}) d CROSS JOIN {} s ON s.id=d.doc", search.shadow(state, "docsize"));
        if !search.is_contentless {
            let index = column(state, &search.name);
            return Ok(format!(
                "SELECT d.doc,d.doc,{} FROM {rows} LEFT JOIN {index} f ON f.rowid=d.doc",
                list(table.values("f"))
            ));
        }
        // A contentless index has no texts, so they are reconstructed from its words. Most tokenizers find the same
        // words in the reconstructed text; if not, the proof notices.
        let words = self.states.words(state, &search.name)?;
        let text = |(number, name): (usize, &String)| {
            format!("group_concat(term,' ' ORDER BY offset) FILTER (WHERE col={}) AS c{number}", literal(name))
        };
        let columns = list(table.columns.iter().enumerate().map(text));
        let texts = format!("SELECT doc,{columns} FROM {words} WHERE doc IN ({documents}) GROUP BY doc");
        Ok(format!(
            "SELECT d.doc,d.doc,{} FROM {rows} LEFT JOIN ({texts}) t USING(doc)",
            numbered("t.c", table.columns.len())
        ))
    }

    /// Refuses the undo if an index would no longer match its table because only one of the two is dropped or created.
    /// Otherwise adds checks to the plan that the indexes are unchanged since the trial.
    pub(super) fn guard_searches(&self, plan: &mut Plan<'_>) -> Result<()> {
        let states = self.states;
        let target = &self.migration.target;
        for index in target.objects.iter().filter(|index| index.content().is_some()) {
            let refuse = |why: &str| Err(refusal(&index.name, why));
            let feeders = target.feeders(index);
            let is_restored = |table: &Object| self.migration.created.contains(&table);
            if is_restored(index) {
                for name in feeders.iter().filter(|name| !target.table(name).is_some_and(is_restored)) {
                    let state = if self.migration.wants(name) { states.after } else { BEFORE };
                    let name = self
                        .migration
                        .labels
                        .iter()
                        .find(|(old, _)| old.name == *name)
                        .map_or(*name, |(_, new)| &new.name);
                    if !states.is_unwritten_since(state, name)? {
                        return refuse(&format!("{name} has been written to since"));
                    }
                    plan.check_table(name)?;
                }
            } else if !states.schema(BEFORE).has(index)
                && states.exists(&format!("main.change WHERE fate=0 AND {}", self.feeding(&feeders)))?
            {
                return refuse("it was created since");
            }
        }
        for search in &self.searches {
            if !self.is_whole(search)? {
                let going = format!("SELECT doc,doc FROM ({})", self.going_documents(search)?);
                let Some(documents) = plan.table(&search.name_in_plan("documents"), 1, &going)? else { continue };
                plan.check(&format!(
                    "SELECT sz FROM {documents} r LEFT JOIN {} s ON s.id=r.c0",
                    search.shadow("main", "docsize")
                ))?;
            } else if search.is_fts5 {
                // Every write to an FTS5 index changes its totals (row 1) or its list of segments (row 10), so checking
                // these two rows is enough.
                plan.check(&format!("SELECT * FROM {} WHERE id IN (1,10) ORDER BY id", search.shadow("main", "data")))?;
            } else {
                plan.check_table(&format!("{}_segdir", search.name))?;
            }
        }
        Ok(())
    }

    pub(super) fn write_searches(&self, plan: &mut Plan<'_>) -> Result<()> {
        for search in &self.searches {
            if self.is_whole(search)? {
                continue;
            }
            if search.is_contentless && self.holds_rows(search)? {
                return Err(refusal(
                    &search.name,
                    "some rows stay, and it doesn't tell which of its documents they are",
                ));
            }
            let documents = self.going_documents(search)?;
            let table = self.states.table(NOW, &search.name)?;
            let index = table.on_node();
            let name = identifier(&search.name);
            let width = 1 + table.columns.len();
            let columns = list(table.columns.iter().map(|name| identifier(name)));
            let values = numbered("c", width);
            if let Some(texts) =
                plan.table(&search.name_in_plan("present"), width, &self.texts(search, &table, NOW, &documents)?)?
            {
                let deletes =
                    self.states.columns(NOW, &format!("{}_docsize", search.name))?.iter().any(|it| it.name == "origin");
                plan.write(&match deletes {
                    true => format!("DELETE FROM {index} WHERE rowid IN (SELECT c0 FROM {texts})"),
                    false => {
                        format!("INSERT INTO {index}({name},rowid,{columns}) SELECT 'delete',{values} FROM {texts}")
                    }
                })?;
            }
            if let Some(texts) =
                plan.table(&search.name_in_plan("old"), width, &self.texts(search, &table, BEFORE, &documents)?)?
            {
                plan.write(&format!("INSERT INTO {index}(rowid,{columns}) SELECT {values} FROM {texts}"))?;
            }
        }
        Ok(())
    }

    /// Refuses the undo unless each document in the state `result` either is as it was before the write, or is kept
    /// together with its row.
    pub(super) fn check_searches(&self, result: State) -> Result<()> {
        let states = self.states;
        for search in &self.searches {
            if self.is_whole(search)? {
                continue;
            }
            let going = self.going_documents(search)?;
            let table = states.table(NOW, &search.name)?;
            let [written, later] = self.documents(search)?;
            let moved = states.differing_documents(search, [NOW, result])?;
            let left = states.differing_documents(search, [BEFORE, result])?;
            let owed = if self.holds_rows(search)? { going.clone() } else { format!("SELECT doc FROM {written}") };
            if states.exists(&format!("{moved} WHERE doc NOT IN ({going})"))?
                || states.exists(&format!("{left} WHERE doc IN ({owed})"))?
            {
                return Err(refusal(&search.name, "it was changed since, or doesn't match its texts"));
            }
            let text = |state| {
                format!("(SELECT {} FROM {} f WHERE f.rowid=doc)", table.print("f"), column(state, &search.name))
            };
            let wanted = format!("iif(doc IN ({going}),{},{})", text(BEFORE), text(NOW));
            let known = format!("(SELECT doc FROM {written} UNION SELECT doc FROM {later})");
            if !search.is_contentless && states.exists(&format!("{known} WHERE {} IS NOT {wanted}", text(result)))? {
                return Err(refusal(
                    &search.name,
                    "its texts would go back without their documents, or the other way round",
                ));
            }
        }
        Ok(())
    }

    /// Returns the names of the indexes in which something is reverted.
    pub(super) fn changed_searches(&self) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for search in &self.searches {
            let is_own = |pair: &&Pair| pair.owner.as_ref() == Some(&search.name) && pair.way != Way::Rebuild;
            let pairs = list(self.pairs.iter().filter(is_own).map(|pair| pair.number.to_string()));
            let rows = match search.documents.get() {
                Some(_) => format!("({})", self.going_documents(search)?),
                None => format!("main.change WHERE pair IN ({pairs})"),
            };
            names.extend(self.states.exists(&rows)?.then(|| search.name.clone()));
        }
        Ok(names)
    }
}
