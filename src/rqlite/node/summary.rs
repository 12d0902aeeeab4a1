//! What a start says about the safety of the data.

use crate::auth::Auth;
use crate::backup::config::Backup;
use crate::config::Config;
use crate::go;

/// Returns a line about the backups, and one about who can get in.
pub(super) fn lines(config: &Config, auth: &Auth, backup: Option<&Backup>) -> [String; 2] {
    let none = || "there are no backups: if all nodes are lost, so is the data. -backup URL turns them on".into();
    [backup.map_or_else(none, backups), access(config, auth)]
}

fn backups(Backup { location, interval, history, .. }: &Backup) -> String {
    let loss = go::Duration::from_std(history.as_ref().map_or(*interval, |history| history.every));
    format!("backups go to {location}; if all nodes are lost, so are the writes of about the last {loss}")
}

fn access(config: &Config, auth: &Auth) -> String {
    let needs_certificate = config.http_tls.as_ref().is_some_and(|tls| tls.verify_client);
    let who =
        if needs_certificate { "has a client certificate".into() } else { format!("can reach {}", config.http_addr) };
    match auth.public_permissions().join(", ") {
        _ if config.auth.is_none() => {
            format!("no password is needed: anybody who {who} may do everything. -auth FILE adds users")
        }
        public if public.is_empty() => "clients need a password".into(),
        public => format!("without a password, anybody who {who} has these permissions: {public}"),
    }
}
