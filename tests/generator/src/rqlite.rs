//! Writes data directories in rqlite's format (`docs/design/takeover.md`), for tests that need a log which
//! `fixtures/rqlite-directories` doesn't have. This module shares no code with the server's readers of that format.

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;

const PAGE: usize = 4096;

/// When each entry was appended: 2020-09-13 12:26:40.
const APPENDED_AT: u64 = 1_600_000_000;

/// Files, each with its path in the data directory.
pub type Files = Vec<(String, Vec<u8>)>;

/// A member: its id, its Raft address, and whether it votes.
pub type Member = (String, String, bool);

/// What an entry of the log holds.
#[derive(Clone, Debug)]
pub enum Entry {
    /// The first entry of a leader.
    Blank,
    Members(Vec<Member>),
    Write(Request),
    /// A file for `/db/load`.
    Load(Vec<u8>),
    /// A command of this type, without a body.
    Command(u64),
}

#[derive(Clone, Debug, Default)]
pub struct Request {
    /// SQL strings, each with the integers for its parameters.
    pub texts: Vec<(String, Vec<u32>)>,
    pub is_transaction: bool,
    /// Whether the request was sent to `/db/request`.
    pub is_unified: bool,
    pub rolls_back: bool,
    pub timeout_ns: u64,
}

impl Request {
    pub fn of(texts: &[&str]) -> Self {
        Self { texts: texts.iter().map(|sql| (sql.to_string(), Vec::new())).collect(), ..Self::default() }
    }
}

impl Entry {
    /// A request to `/db/execute`.
    pub fn sql(texts: &[&str]) -> Self {
        Self::Write(Request::of(texts))
    }
}

/// Returns `raft.db` with `entries`, each with its term. The first one has the index `first`.
pub fn log(first: u64, entries: &[(u64, Entry)]) -> (String, Vec<u8>) {
    log_with_vote(first, entries, None)
}

/// Does the same as [`log`], and records the node's last vote: its term, and the candidate's address.
pub fn log_with_vote(first: u64, entries: &[(u64, Entry)], vote: Option<(u64, &str)>) -> (String, Vec<u8>) {
    let pairs =
        (first..).zip(entries).map(|(index, (term, entry))| (index.to_be_bytes().to_vec(), pack(index, *term, entry)));
    let pairs: Vec<_> = pairs.collect();
    let mut file = vec![0; 2 * PAGE];
    // Each page gets only a few key-value pairs, so that even a short log gives a B-tree of several levels.
    let mut level: Vec<_> =
        pairs.chunks(4).map(|pairs| (pairs[0].0.clone(), append(&mut file, leaf(pairs, 0)))).collect();
    while level.len() > 1 {
        level = level.chunks(8).map(|pages| (pages[0].0.clone(), append(&mut file, branch(pages)))).collect();
    }
    let inline = |pairs: &[(Vec<u8>, Vec<u8>)]| [vec![0; 16], leaf(pairs, 0)].concat();
    let vote = vote.map(|(term, address)| {
        [(b"LastVoteCand".into(), address.into()), (b"LastVoteTerm".into(), term.to_be_bytes().into())]
    });
    let conf = inline(vote.as_ref().map_or(&[], |pairs| pairs));
    let logs = level.first().map_or(inline(&[]), |(_, root)| [root.to_le_bytes(), [0; 8]].concat());
    let root = append(&mut file, leaf(&[(b"conf".into(), conf), (b"logs".into(), logs)], 1));
    for id in 0..2 {
        let mut meta: Vec<u8> =
            [0xed0c_daed, 2, PAGE as u32, 0].iter().flat_map(|number| number.to_le_bytes()).collect();
        meta.extend([root, 0, u64::MAX, (file.len() / PAGE) as u64, id].iter().flat_map(|number| number.to_le_bytes()));
        let fnv = meta
            .iter()
            .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ *byte as u64).wrapping_mul(0x100_0000_01b3));
        let page = [&id.to_le_bytes()[..], &header(4, 0)[8..], &meta, &fnv.to_le_bytes()].concat();
        file[id as usize * PAGE..][..page.len()].copy_from_slice(&page);
    }
    ("raft.db".into(), file)
}

/// Returns the files of a snapshot with the whole `database`, in the layout of rqlite v10 or, if `is_v10` is false, of
/// v8.
pub fn snapshot(term: u64, index: u64, members: &[Member], database: Vec<u8>, is_v10: bool) -> Files {
    let server = |(id, address, votes): &Member| {
        format!(r#"{{"Suffrage":{},"ID":"{id}","Address":"{address}"}}"#, u8::from(!votes))
    };
    let servers = members.iter().map(server).collect::<Vec<_>>().join(",");
    let name = format!("{term}-{index}-1600000000000");
    let meta = format!(
        r#"{{"Version":1,"ID":"{name}","Index":{index},"Term":{term},"Configuration":{{"Servers":[{servers}]}}}}"#
    );
    if !is_v10 {
        return vec![
            (format!("rsnapshots/{name}/meta.json"), meta.into()),
            (format!("rsnapshots/{name}.db"), database),
        ];
    }
    let checksum = format!(r#"{{"crc":"{:08x}","type":"castagnoli"}}"#, crc32c::crc32c(&database));
    let files = [("meta.json", meta.into()), ("data.db.crc32", checksum.into()), ("data.db", database)];
    files.map(|(file, bytes)| (format!("wsnapshots/{name}/{file}"), bytes)).into()
}

fn header(kind: u16, count: usize) -> Vec<u8> {
    [&[0; 8][..], &kind.to_le_bytes(), &(count as u16).to_le_bytes(), &[0; 4]].concat()
}

fn leaf(pairs: &[(Vec<u8>, Vec<u8>)], flags: usize) -> Vec<u8> {
    let mut page = header(2, pairs.len());
    let mut data = Vec::new();
    for (n, (key, value)) in pairs.iter().enumerate() {
        let element = [flags, 16 * (pairs.len() - n) + data.len(), key.len(), value.len()];
        page.extend(element.iter().flat_map(|number| (*number as u32).to_le_bytes()));
        data.extend_from_slice(key);
        data.extend_from_slice(value);
    }
    [page, data].concat()
}

fn branch(children: &[(Vec<u8>, u64)]) -> Vec<u8> {
    let mut page = header(1, children.len());
    for (n, (_, child)) in children.iter().enumerate() {
        page.extend([16 * (children.len() - n) + 8 * n, 8].iter().flat_map(|number| (*number as u32).to_le_bytes()));
        page.extend(child.to_le_bytes());
    }
    page.extend(children.iter().flat_map(|(key, _)| key));
    page
}

/// Appends a page to the file, and returns its number.
fn append(file: &mut Vec<u8>, mut page: Vec<u8>) -> u64 {
    let id = (file.len() / PAGE) as u64;
    let count = page.len().div_ceil(PAGE);
    page[..8].copy_from_slice(&id.to_le_bytes());
    page[12..16].copy_from_slice(&(count as u32 - 1).to_le_bytes());
    page.resize(count * PAGE, 0);
    file.append(&mut page);
    id
}

/// Returns an entry in MessagePack.
fn pack(index: u64, term: u64, entry: &Entry) -> Vec<u8> {
    let text = |bytes: &[u8]| [&[0xdb][..], &(bytes.len() as u32).to_be_bytes(), bytes].concat();
    let number = |number: u64| [&[0xcf][..], &number.to_be_bytes()].concat();
    let map = |fields: &[(&str, Vec<u8>)]| {
        let mut map = vec![0x80 + fields.len() as u8];
        fields.iter().for_each(|(name, value)| map.extend([&text(name.as_bytes())[..], value].concat()));
        map
    };
    let (kind, data) = match entry {
        Entry::Blank => (1, Vec::new()),
        Entry::Members(members) => {
            let server = |(id, address, votes): &Member| {
                map(&[
                    ("Suffrage", number((!votes).into())),
                    ("ID", text(id.as_bytes())),
                    ("Address", text(address.as_bytes())),
                ])
            };
            let servers = [0x90 + members.len() as u8].into_iter().chain(members.iter().flat_map(server));
            (5, map(&[("Servers", servers.collect())]))
        }
        Entry::Write(request) => (0, command(request)),
        Entry::Load(file) => (0, [field(1, 4), nested(2, &gzip(&nested(1, file)))].concat()),
        Entry::Command(kind) => (0, field(1, *kind)),
    };
    let time = text(&APPENDED_AT.to_be_bytes());
    map(&[
        ("AppendedAt", time),
        ("Data", text(&data)),
        ("Index", number(index)),
        ("Term", number(term)),
        ("Type", number(kind)),
    ])
}

fn command(request: &Request) -> Vec<u8> {
    let mut bytes =
        [field(1, request.is_transaction.into()), field(3, request.timeout_ns), field(4, request.rolls_back.into())]
            .concat();
    for (sql, parameters) in &request.texts {
        let parameters = parameters.iter().flat_map(|number| nested(2, &field(1, u64::from(*number) * 2)));
        bytes.extend(nested(2, &nested(1, sql.as_bytes()).into_iter().chain(parameters).collect::<Vec<_>>()));
    }
    let body = nested(1, &bytes);
    let is_gzipped = body.len() > 100;
    let body = if is_gzipped { gzip(&body) } else { body };
    [field(1, if request.is_unified { 6 } else { 2 }), nested(2, &body), field(3, is_gzipped.into())].concat()
}

/// Encodes a protobuf field that is a varint.
fn field(number: u8, mut value: u64) -> Vec<u8> {
    let mut bytes = vec![number << 3];
    while value >= 0x80 {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
    bytes
}

/// Encodes a length-delimited protobuf field.
fn nested(number: u8, content: &[u8]) -> Vec<u8> {
    let mut bytes = field(number, content.len() as u64);
    bytes[0] |= 2;
    bytes.extend_from_slice(content);
    bytes
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).and_then(|()| encoder.finish()).expect("memory takes everything")
}
