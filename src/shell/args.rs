//! The command line of the shell, and the environment variables `RQLITE_HOST`, `RQLITE_USER` and `RQLITE_PASSWORD`.
//!
//! An invalid argument ends the shell with exit code 1. rqlite's shell exits with 0 in that case.
//!
//! Source: `docs/reference/shell.md`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ArgAction, CommandFactory, FromArgMatches};

use rqlite_base::go;
use rqlite_base::version;

/// Where to connect, and as which user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Options {
    /// The hosts as `host:port`, with IPv6 addresses in brackets. The first one is tried first, then the alternatives.
    pub hosts: Vec<String>,
    /// Prefix of all paths. It begins and ends with a slash.
    pub prefix: String,
    pub credentials: Option<Credentials>,
    /// TLS settings. `None`: plain HTTP.
    pub tls: Option<Tls>,
    /// How long the server may take to answer, and how long a transfer may pause. `None`: no limit.
    pub timeout: Option<Duration>,
    /// Statements and commands to run instead of reading them.
    pub sql: Vec<String>,
    /// Whether a script continues after an error.
    pub keep_going: bool,
    /// Whether data is replaced without confirmation.
    pub yes: bool,
}

const SCHEME: &str = "http";
const PORT: u16 = 4001;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tls {
    /// Whether any certificate is accepted.
    pub(crate) insecure: bool,
    /// File with the trusted certificates; `None`: those that the machine trusts.
    pub(crate) authorities: Option<PathBuf>,
    /// The client's certificate and key, for mTLS.
    pub identity: Option<(PathBuf, PathBuf)>,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Credentials {
    pub(crate) user: String,
    /// `None`: prompt for the password.
    pub(crate) password: Option<String>,
}

/// Hides the password, so that it can't get into a message.
impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:***", self.user)
    }
}

/// What the command line asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Run(Options),
    /// Print this text to standard output.
    Print(String),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    /// A message with all its line breaks.
    #[error("{0}")]
    Arguments(String),
    #[error("unsupported protocol {0}")]
    HostScheme(String),
    #[error("RQLITE_HOST does not contain a hostname")]
    NoHost,
    #[error("port number {0} is outside of valid range [0, 65535]")]
    PortRange(String),
    #[error("port '{0}' is not a valid number: strconv.Atoi: parsing {quoted}: invalid syntax", quoted = go::quote(.0))]
    Port(String),
}

/// A shell for rqlited. It reads SQL and commands from the terminal, from a pipe, or from its arguments.
#[derive(clap::Parser)]
#[command(name = "rqlite", disable_version_flag = true)]
struct Arguments {
    /// Run these statements or commands instead of reading them, and exit
    #[arg(value_name = "SQL")]
    sql: Vec<String>,
    /// The same as SQL without a flag
    #[arg(short, long, value_name = "SQL")]
    execute: Vec<String>,
    /// Continue after an error. Without this flag, a script stops at the first one
    #[arg(long)]
    keep_going: bool,
    /// Replace a database, or write to all rows of a table, without asking. Scripts are never asked
    #[arg(short, long)]
    yes: bool,
    /// Address of the node [default: 127.0.0.1]
    #[arg(short = 'H', long)]
    host: Option<String>,
    /// HTTP port of the node [default: 4001]
    #[arg(short, long)]
    port: Option<u16>,
    /// More nodes to try if this one can't be reached, as HOST:PORT
    #[arg(short, long, value_name = "HOST:PORT,...", value_delimiter = ',')]
    alternatives: Vec<String>,
    /// Prefix of the node's URLs
    #[arg(short = 'P', long, default_value = "/")]
    prefix: String,
    /// User and password. Without a password, the shell takes the one in RQLITE_PASSWORD, or asks for it
    #[arg(short, long, value_name = "USER[:PASSWORD]", default_value = "", hide_default_value = true)]
    user: String,
    /// How long the node may take to answer; 0: no limit
    #[arg(short = 't', long, value_name = "DURATION", default_value = "30s", value_parser = go::Duration::parse)]
    http_timeout: go::Duration,
    /// http or https [default: http]
    #[arg(short, long, value_parser = ["http", "https"], hide_possible_values = true)]
    scheme: Option<String>,
    /// Accept any certificate of the node
    #[arg(short, long, num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "false",
        hide_default_value = true, value_name = "BOOL", value_parser = parse_bool)]
    insecure: bool,
    /// File with the certificate authorities to trust
    #[arg(short, long, value_name = "FILE")]
    ca_cert: Option<String>,
    /// File with the client's certificate
    #[arg(short = 'd', long, value_name = "FILE", requires = "client_key")]
    client_cert: Option<String>,
    /// File with the client's key
    #[arg(short = 'k', long, value_name = "FILE", requires = "client_cert")]
    client_key: Option<String>,
    /// Print the version
    #[arg(short, long)]
    version: bool,
}

/// The flags, for the help text, the man page and the completions of other shells.
pub fn command_line() -> clap::Command {
    // If a flag is repeated, the last one counts.
    Arguments::command().mut_args(|argument| match argument.get_action() {
        ArgAction::Set => {
            let id = argument.get_id().clone();
            argument.overrides_with(id)
        }
        _ => argument,
    })
}

/// Parses the arguments that follow the program's name. `env` looks up environment variables.
pub(crate) fn parse(arguments: &[String], env: impl Fn(&str) -> Option<String>) -> Result<Outcome, Error> {
    let with_name = std::iter::once("rqlite").chain(arguments.iter().map(String::as_str));
    let parsed = command_line().try_get_matches_from(with_name);
    let given = match parsed.and_then(|matches| Arguments::from_arg_matches(&matches)) {
        Ok(given) => given,
        Err(error) if error.use_stderr() => return Err(Error::Arguments(error.render().to_string().trim_end().into())),
        Err(help) => {
            // In psql, -h names the host. A user who means that has to be told that nothing was run.
            let has_more = arguments.iter().any(|argument| !argument.starts_with('-'));
            if has_more {
                return Err(Error::Arguments("error: -h prints the help, so nothing was run; -H is the host".into()));
            }
            return Ok(Outcome::Print(help.render().to_string()));
        }
    };
    if given.version && (!given.sql.is_empty() || !given.execute.is_empty()) {
        return Err(Error::Arguments("error: -v prints the version, so nothing was run".into()));
    }
    if given.version {
        let version = version::RQLITE_VERSION;
        let commit = version::COMMIT;
        let release = version::RELEASE;
        return Ok(Outcome::Print(format!(
            "Version {version}, commit {commit}, built on unknown, release {release}\n"
        )));
    }
    let urls = given.sql.iter().filter(|sql| sql.starts_with("http://") || sql.starts_with("https://"));
    given.host.iter().chain(urls).try_for_each(|host| check_host(host))?;
    let has_address = given.host.is_some() || given.port.is_some() || given.scheme.is_some();
    let (scheme, host, port) = match env("RQLITE_HOST") {
        Some(url) if !has_address => parse_url(&url)?,
        _ => (
            given.scheme.unwrap_or_else(|| SCHEME.into()),
            given.host.unwrap_or_else(|| "127.0.0.1".into()),
            given.port.unwrap_or(PORT),
        ),
    };
    // An empty name counts as no file, as in rqlite: a script may pass a variable that isn't set.
    let file = |name: Option<String>| name.filter(|name| !name.is_empty()).map(PathBuf::from);
    let identity = file(given.client_cert).zip(file(given.client_key));
    let tls = Tls { insecure: given.insecure, authorities: file(given.ca_cert), identity };
    // In psql, `-c` runs SQL, but here it names a certificate file. Without HTTPS that file is never opened, so the SQL
    // would be silently ignored.
    if let Some(sql) = tls.authorities.as_ref().filter(|path| scheme == "http" && is_sql(path)) {
        return Err(Error::Arguments(format!("error: --ca-cert {} is not a file; -e runs SQL", sql.display())));
    }
    let mut hosts = vec![host_port(&host, port)];
    let alternatives = given.alternatives.iter().map(|host| host.trim());
    hosts.extend(alternatives.filter(|host| !host.is_empty()).map(String::from));
    Ok(Outcome::Run(Options {
        hosts,
        prefix: with_slashes(&given.prefix),
        credentials: credentials(&given.user, env),
        tls: Some(tls).filter(|_| scheme == "https"),
        timeout: given.http_timeout.positive(),
        sql: [given.execute, given.sql].concat(),
        keep_going: given.keep_going,
        yes: given.yes,
    }))
}

/// Refuses a URL or a port in the value of `-H`, and shows the right form.
fn check_host(given: &str) -> Result<(), Error> {
    let is_url = given.contains("://");
    if !is_url && given.matches(':').count() != 1 && !given.contains("]:") {
        return Ok(());
    }
    let (scheme, host, port) = parse_url(&if is_url { given.into() } else { format!("//{given}") })?;
    let scheme = if scheme == SCHEME { "" } else { " -s https" };
    Err(Error::Arguments(format!("error: name the node like this: rqlite -H {host} -p {port}{scheme}")))
}

fn is_sql(path: &Path) -> bool {
    path.to_string_lossy().contains(char::is_whitespace) && !path.exists()
}

/// Source: Go `strconv.ParseBool`.
fn parse_bool(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err("true or false is expected".into()),
    }
}

/// Returns scheme, host and port of a URL such as `http://host:port` or `//host`.
fn parse_url(url: &str) -> Result<(String, String, u16), Error> {
    let (scheme, rest) = match url.split_once(':') {
        Some((scheme, rest)) if !scheme.contains('/') && !scheme.is_empty() => (scheme, rest),
        _ => (SCHEME, url),
    };
    if !matches!(scheme, "http" | "https") {
        return Err(Error::HostScheme(scheme.to_string()));
    }
    let authority = rest.strip_prefix("//").unwrap_or("");
    let authority = authority.split(['/', '?', '#']).next().unwrap_or("");
    let authority = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    let is_bare_ipv6 = authority.starts_with('[') && authority.ends_with(']');
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !is_bare_ipv6 => (host, port),
        _ => (authority, ""),
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    if host.is_empty() {
        return Err(Error::NoHost);
    }
    let port = match port {
        "" => PORT,
        port => {
            let number: i64 = port.parse().map_err(|_| Error::Port(port.to_string()))?;
            u16::try_from(number).map_err(|_| Error::PortRange(port.to_string()))?
        }
    };
    Ok((scheme.to_string(), host.to_string(), port))
}

fn host_port(host: &str, port: u16) -> String {
    let is_ipv6 = host.contains(':') && !host.starts_with('[');
    if is_ipv6 { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Adds the slashes that a prefix lacks at its ends. rqlite doesn't work without them.
fn with_slashes(prefix: &str) -> String {
    match prefix.trim_matches('/') {
        "" => "/".to_string(),
        inner => format!("/{inner}/"),
    }
}

/// Returns the credentials in the flag's value, which is `username:password` or a name alone, or else those in the
/// environment. The password may contain more colons.
fn credentials(given: &str, env: impl Fn(&str) -> Option<String>) -> Option<Credentials> {
    let given = Some(given.to_string()).filter(|given| !given.is_empty());
    let from_env = |name| env(name).filter(|value| !value.is_empty());
    match given.as_deref().and_then(|given| given.split_once(':')) {
        Some((user, password)) => Some(Credentials { user: user.into(), password: Some(password.into()) }),
        None => Some(Credentials {
            user: given.or_else(|| from_env("RQLITE_USER"))?,
            password: from_env("RQLITE_PASSWORD"),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::{Credentials, Options, Outcome, Tls, parse};

    #[track_caller]
    fn options(arguments: &[&str]) -> Options {
        let arguments: Vec<String> = arguments.iter().map(ToString::to_string).collect();
        match parse(&arguments, |_| None) {
            Ok(Outcome::Run(options)) => options,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn arguments_are_read() {
        check("", None, "127.0.0.1:4001 / none 30s");
        check("-H localhost -p 21241", None, "localhost:21241 / none 30s");
        check("--host=localhost --port 80", None, "localhost:80 / none 30s");
        check("-H=a -H b -t 1m", None, "b:4001 / none 60s");
        check("-H ::1", None, "[::1]:4001 / none 30s");
        check("-P foo -t 0", None, "127.0.0.1:4001 /foo/ none none");
        check("-P /x/", None, "127.0.0.1:4001 /x/ none 30s");
        check("-a h2:1,,h3:2", None, "127.0.0.1:4001,h2:1,h3:2 / none 30s");
        check("-u bob:sec:ret", None, "127.0.0.1:4001 / bob sec:ret 30s");
        check("-u bob:", None, "127.0.0.1:4001 / bob  30s");
        check("-u bob", None, "127.0.0.1:4001 / bob (asked) 30s");
        check("--insecure=false -s http", None, "127.0.0.1:4001 / none 30s");

        check("", Some("http://h:5001"), "h:5001 / none 30s");
        check("", Some("//h"), "h:4001 / none 30s");
        check("", Some("http://[::1]/x"), "[::1]:4001 / none 30s");
        check("", Some("http://[::1]:7"), "[::1]:7 / none 30s");
        check("-p 1", Some("http://h:5001"), "127.0.0.1:1 / none 30s");

        check("--bogus", None, "error: unexpected argument '--bogus' found");
        check("-p", None, "error: a value is required for '--port <PORT>' but none was supplied");
        check("-p abc", None, "error: invalid value 'abc' for '--port <PORT>': invalid digit found in string");
        check("-p 65536", None, "error: invalid value '65536' for '--port <PORT>': 65536 is not in 0..=65535");
        check(
            "-t abc",
            None,
            r#"error: invalid value 'abc' for '--http-timeout <DURATION>': time: invalid duration "abc""#,
        );
        check("-i=maybe", None, "error: invalid value 'maybe' for '--insecure[=<BOOL>]': true or false is expected");
        check("-d x", None, "error: the following required arguments were not provided:");
        check("-s ftp", None, "error: invalid value 'ftp' for '--scheme <SCHEME>'");
        check("", Some("ftp://h"), "unsupported protocol ftp");
        check("", Some("localhost:4001"), "unsupported protocol localhost");
        check("", Some(""), "RQLITE_HOST does not contain a hostname");
        check("", Some("http://h:70000"), "port number 70000 is outside of valid range [0, 65535]");
        check("", Some("http://h:x"), r#"port 'x' is not a valid number: strconv.Atoi: parsing "x": invalid syntax"#);

        #[track_caller]
        fn check(arguments: &str, rqlite_host: Option<&str>, want: &str) {
            let list: Vec<String> = arguments.split_whitespace().map(str::to_string).collect();
            let env = |name: &str| rqlite_host.filter(|_| name == "RQLITE_HOST").map(String::from);
            let got = match parse(&list, env) {
                Err(error) => error.to_string().lines().next().unwrap().to_string(),
                Ok(Outcome::Print(text)) => text,
                Ok(Outcome::Run(options)) => {
                    let password = |it: &Credentials| it.password.clone().unwrap_or("(asked)".into());
                    let credentials =
                        options.credentials.map_or("none".into(), |it| format!("{} {}", it.user, password(&it)));
                    let timeout = options.timeout.map_or("none".into(), |it| format!("{}s", it.as_secs()));
                    format!("{} {} {credentials} {timeout}", options.hosts.join(","), options.prefix)
                }
            };
            assert_eq!(got, want, "{arguments} {rqlite_host:?}");
        }
    }

    #[test]
    fn statements_can_be_arguments() {
        let run = |arguments| (options(arguments).sql.join(" | "), options(arguments).keep_going);
        assert_eq!(run(&["SELECT 1", "-H", "h", ".tables"]), ("SELECT 1 | .tables".into(), false));
        assert_eq!(run(&["-e", "a", "--keep-going", "-e=b"]), ("a | b".into(), true));
        assert_eq!(run(&["--", "-- comment"]), ("-- comment".into(), false));
        for arguments in [["-h", "localhost"], ["-v", "ON_ERROR_STOP=1"]] {
            assert!(parse(&arguments.map(String::from), |_| None).is_err(), "{arguments:?}");
        }
        let of_psql = ["-c", "SELECT 1"].map(String::from);
        assert_eq!(
            parse(&of_psql, |_| None).unwrap_err().to_string(),
            "error: --ca-cert SELECT 1 is not a file; -e runs SQL"
        );
    }

    #[test]
    fn https_has_its_settings() {
        let tls = |arguments: &str| options(&arguments.split(' ').collect::<Vec<_>>()).tls;
        assert_eq!(tls("-i -c ca.crt"), None, "these matter for https only");
        assert_eq!(tls("-s https"), Some(Tls::default()));
        let identity = Some(("a.crt".into(), "a.key".into()));
        let want = Tls { insecure: true, authorities: Some("ca.crt".into()), identity };
        assert_eq!(tls("-s https -i -c ca.crt -d a.crt -k a.key"), Some(want));
    }

    #[test]
    fn credentials_come_from_the_environment_if_no_flag_has_them() {
        check("", "RQLITE_USER=bob RQLITE_PASSWORD=secret", Some(("bob", Some("secret"))));
        check("", "RQLITE_USER=bob", Some(("bob", None)));
        check("", "RQLITE_PASSWORD=secret", None);
        check("-u=eve", "RQLITE_USER=bob RQLITE_PASSWORD=secret", Some(("eve", Some("secret"))));
        check("-u=eve:x", "RQLITE_USER=bob RQLITE_PASSWORD=secret", Some(("eve", Some("x"))));

        #[track_caller]
        fn check(argument: &str, environment: &str, want: Option<(&str, Option<&str>)>) {
            let arguments = if argument.is_empty() { Vec::new() } else { vec![argument.to_string()] };
            let variables: Vec<_> = environment.split(' ').filter_map(|variable| variable.split_once('=')).collect();
            let env = |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| value.to_string());
            let Ok(Outcome::Run(options)) = parse(&arguments, env) else { panic!("{argument}") };
            let want =
                want.map(|(user, password)| Credentials { user: user.into(), password: password.map(String::from) });
            assert!(options.credentials == want, "{argument} {environment}");
        }
    }

    #[test]
    fn help_and_version() {
        let print = |argument: &str| match parse(&[argument.to_string()], |_| None) {
            Ok(Outcome::Print(text)) => text,
            other => panic!("{other:?}"),
        };
        insta::assert_snapshot!(print("--help"));
        insta::assert_snapshot!(print("-v"), @"Version 10, commit unknown, built on unknown, release 0.6.0");
    }

    #[test]
    fn passwords_are_not_printed() {
        assert_eq!(format!("{:?}", options(&["-u=bob:secret"]).credentials), "Some(bob:***)");
    }
}
