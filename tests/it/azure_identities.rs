//! Managed and workload identities for Azure, against a mock on loopback that acts both as the token issuer and as the
//! object store.

use std::fs;
use std::process::Command;
use std::sync::mpsc::Receiver;

use harness::node::write_config;
use harness::programs;
use serde_json::json;
use tempfile::tempdir;

use crate::mock_server::serve;

/// Starts the mock. It grants every request for a token, and has no blobs. Returns its URL, and a channel with the text
/// of each request.
fn mock() -> (String, Receiver<String>) {
    let token = json!({"access_token": "issued", "expires_in": 3600, "expires_on": "4102444800"});
    serve(move |line| match line {
        _ if line.contains("/token") => ("200 OK", token.to_string()),
        _ if line.contains("comp=list") => ("200 OK", "<EnumerationResults><Blobs/></EnumerationResults>".into()),
        _ => ("404 Not Found", String::new()),
    })
}

#[test]
fn a_token_is_fetched_once_and_sent_with_each_request() {
    let directory = tempdir().unwrap();
    let (url, requests) = mock();
    let sub =
        json!({"endpoint": format!("{url}/account"), "account": "account", "container": "backups", "path": "db.gz"});
    let config = write_config(directory.path(), "backup.json", &json!({"type": "azure", "sub": sub}));
    let token_file = directory.path().join("federated");
    fs::write(&token_file, "of-kubernetes").unwrap();
    let workload = [
        ("AZURE_TENANT_ID", "tenant".to_string()),
        ("AZURE_AUTHORITY_HOST", format!("{url}/")),
        ("AZURE_FEDERATED_TOKEN_FILE", token_file.display().to_string()),
    ];
    for (variables, beginning, proof) in [
        (&[][..], "GET /managed/token?", "client_id=client"),
        (&workload[..], "POST /tenant/oauth2/v2.0/token ", "client_assertion=of-kubernetes"),
    ] {
        let mut rqlited = Command::new(programs::rqlited());
        // `IDENTITY_ENDPOINT` keeps the program from ever contacting the real metadata service of the machine.
        rqlited.env("IDENTITY_ENDPOINT", format!("{url}/managed/token")).env("AZURE_CLIENT_ID", "client");
        let output = rqlited.envs(variables.iter().cloned()).args(["-history", &config]).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains("there is no log archive"), "{output:?}");
        let requests: Vec<String> = requests.try_iter().collect();
        assert!(requests[0].starts_with(beginning) && requests[0].contains(proof), "{requests:?}");
        assert!(
            requests.len() > 2 && requests[1..].iter().all(|request| request.contains("Bearer issued")),
            "{requests:?}"
        );
    }
}
