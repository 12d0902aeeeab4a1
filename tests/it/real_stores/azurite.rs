//! Azure Blob Storage, tested with Microsoft's emulator Azurite.

use std::process::Command;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use harness::programs;
use harness::wait::eventually;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::json;

use super::{KEYS, Store, assert_installed, port, succeed};
use crate::auto_backups::NAME;

const AZURITE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/azurite/node_modules/.bin/azurite-blob");

#[test]
#[ignore = "starts Azurite: `cargo xtask ci stores` runs it"]
fn a_database_is_recovered_from_azurite() {
    let mut store = azurite();
    store.settings["sub"]["account_key"] = BASE64_STANDARD.encode(KEYS[1]).into();
    let said = store.recover();
    assert!(said.lines().all(|line| line.starts_with("ok ")) && said.contains("(replace, multipart)"), "{said}");

    store.settings["sub"]["account_key"] = BASE64_STANDARD.encode("a wrong key").into();
    let refused =
        Command::new(programs::rqlited()).args(["-auto-backup-test", &store.config(json!("1s"))]).output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stdout).contains("FAILED  write: 403"), "{refused:?}");

    store.settings["sub"]["account_key"] = "".into();
    store.settings["sub"]["sas_token"] = format!("?{}", sas_token()).into();
    store.reads_encrypted_pages();
}

/// Returns a shared access signature that allows everything in the account.
fn sas_token() -> String {
    let [account, key] = KEYS;
    let version = "2020-12-06";
    let expiry = "2099-01-01T00:00:00Z";
    let signed = format!("{account}\nrwdlc\nb\nsco\n\n{expiry}\n\n\n{version}\n\n");
    let sign = "printf %s \"$0\" | openssl dgst -sha256 -binary -hmac \"$1\" | openssl base64";
    let signature = succeed(Command::new("sh").args(["-c", sign, &signed, key]));
    format!(
        "sv={version}&ss=b&srt=sco&sp=rwdlc&se={expiry}&sig={}",
        utf8_percent_encode(signature.trim(), NON_ALPHANUMERIC)
    )
}

/// Starts the emulator with the container `backups`. The returned settings have no credentials; the caller adds them.
fn azurite() -> Store {
    assert_installed(AZURITE);
    let mut store = Store::new();
    let [account, key] = KEYS;
    let mut azurite = Command::new(AZURITE);
    azurite.args(["--disableTelemetry", "--silent", "--blobHost", "127.0.0.1", "--blobPort", port(&store.address)]);
    azurite.arg("--location").arg(store.directory.path());
    store.spawn(azurite.env("AZURITE_ACCOUNTS", format!("{account}:{}", BASE64_STANDARD.encode(key))));
    let endpoint = format!("http://{}/{account}", store.address);
    let container = format!("{endpoint}/backups?restype=container&{}", sas_token());
    let create = || Command::new("curl").args(["-sf", "--noproxy", "*", "-X", "PUT", &container]).output().unwrap();
    eventually("the store has made the container", || create().status.success());
    let sub = json!({"endpoint": endpoint, "account": account, "container": "backups", "path": NAME});
    store.settings = json!({"type": "azure", "sub": sub});
    store
}
