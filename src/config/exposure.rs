//! Exposure warnings: what a configuration leaves unprotected. The server logs them at startup.

use std::net::IpAddr;

use super::Config;
use rqlite_base::go::split_host_port;

/// Returns a warning for each way in which the configuration allows unauthorised access. A node without users that
/// listens only on loopback gets no warning, because such a node is meant to be open.
pub fn warnings(config: &Config) -> Vec<String> {
    let Config { http_addr, raft_addr, .. } = config;
    let has_users = config.auth.is_some();
    let only_known_clients = config.http_tls.as_ref().is_some_and(|tls| tls.verify_client);
    let only_known_nodes = config.node_tls.as_ref().is_some_and(|tls| tls.verify_client && !tls.no_verify);
    let mut warnings = Vec::new();
    let mut warn_if = |is_exposed: bool, text: String| warnings.extend(is_exposed.then_some(text));
    warn_if(
        !has_users && !only_known_clients && !is_local(http_addr),
        format!(
            "whoever can reach {http_addr} can read and change everything; set -auth, or close this port to others"
        ),
    );
    warn_if(
        has_users && config.http_tls.is_none() && !is_local(http_addr),
        format!(
            "passwords come to {http_addr} in plain text; set -http-cert and -http-key, or put a proxy with TLS before it"
        ),
    );
    warn_if(
        !only_known_nodes && (has_users || !is_local(raft_addr)),
        format!(
            "whoever can reach {raft_addr} can act as a node, and needs no password; set -node-cert, -node-key, -node-ca-cert and \
             -node-verify-client, or close this port to others"
        ),
    );
    warn_if(
        has_users && config.http_allow_origin.as_deref() == Some("*"),
        "-http-allow-origin * lets the pages of all sites write with the password that a browser remembers; name one site".into(),
    );
    warn_if(
        !has_users && config.http_allow_hosts.iter().any(|host| host == "*"),
        "-http-allow-hosts * lets the pages of all sites read and write through a browser that can reach this node; set -auth, \
         or name the hosts"
            .into(),
    );
    warnings
}

/// Whether only this machine can reach the address.
fn is_local(address: &str) -> bool {
    let host = split_host_port(address).map_or("", |(host, _)| host);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{Outcome, parse};

    #[test]
    fn each_exposure_gets_a_warning() {
        const FAR: &str = "-http-addr 0.0.0.0:1 -http-adv-addr a:1 -raft-addr 10.0.0.1:2";
        const TLS: &str = "-http-cert c -http-key k -node-cert c -node-key k -node-ca-cert a -node-verify-client";
        const HTTP: &str = "reach 0.0.0.0:1 can read and change everything";
        const RAFT: &str = "reach 10.0.0.1:2 can act as a node";
        check("", &[]);
        check("-http-addr [::1]:1 -raft-addr 127.0.0.2:2", &[]);
        check("-auth u", &["reach localhost:4002 can act as a node"]);
        check(FAR, &[HTTP, RAFT]);
        check(&format!("{FAR} -auth u"), &["come to 0.0.0.0:1 in plain text", RAFT]);
        check(&format!("{FAR} {TLS}"), &[HTTP]);
        check(&format!("{FAR} {TLS} -http-verify-client"), &[]);
        check(&format!("{FAR} {TLS} -auth u"), &[]);
        check(&format!("{FAR} {TLS} -auth u -node-no-verify"), &[RAFT]);
        check(&format!("{TLS} -auth u -http-allow-origin *"), &["-http-allow-origin *"]);
        check("-http-allow-hosts *", &["-http-allow-hosts *"]);

        #[track_caller]
        fn check(flags: &str, want: &[&str]) {
            let arguments: Vec<String> = flags.split_whitespace().chain(["d"]).map(String::from).collect();
            let Outcome::Run(config) = parse(&arguments, Path::new("/")) else { panic!("{flags}") };
            let warnings = warnings(&config);
            assert!(
                warnings.len() == want.len() && warnings.iter().zip(want).all(|(warning, want)| warning.contains(want)),
                "{warnings:?}"
            );
        }
    }
}
