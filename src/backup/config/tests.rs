//! Which settings are accepted, and what they mean.

use std::collections::BTreeSet;

use super::*;

const S3: &str = r#""sub":{"bucket":"b","path":"/p/db.gz","access_key_id":"k","secret_access_key":"s"}"#;

/// Returns the keys and defaults in a section of the reference.
fn documented(heading: &str) -> Vec<(&'static str, &'static str)> {
    let page = include_str!("../../../docs/reference/backup-settings.md");
    let section = page.split("\n#").find(|section| section.starts_with(&format!("# {heading}\n"))).unwrap();
    let rows = section.lines().filter_map(|row| match row.split('|').map(str::trim).collect::<Vec<_>>()[..] {
        [.., keys, default, _, ""] if keys.starts_with('`') => Some((keys, default)),
        _ => None,
    });
    rows.flat_map(|(keys, default)| keys.split(", ").map(move |key| (key.trim_matches('`'), default))).collect()
}

#[test]
fn the_reference_lists_exactly_the_keys_that_are_accepted() {
    let keys = |headings: &[&str]| -> BTreeSet<String> {
        headings.iter().flat_map(|heading| documented(heading)).map(|(key, _)| key.into()).collect()
    };
    let fields = |prefix: &str, debug: String| -> Vec<String> {
        let names = debug.lines().filter_map(|line| Some(line.split_once(':')?.0.trim()));
        names.map(|name| format!("{prefix}{}", name.replace("kind", "type"))).collect()
    };
    let file = fields("", format!("{:#?}", File::default()));
    let history = fields("history.", format!("{:#?}", History::default()));
    assert_eq!(keys(&["Settings for backups", "Settings for restores"]), file.into_iter().chain(history).collect());
    let of_s3 = fields("", format!("{:#?}", s3::Settings::default()));
    let of_azure = fields("", format!("{:#?}", azure::Settings::default()));
    let of_gcs = fields("", format!("{:#?}", gcs::Settings::default()));
    let others = SUB_FIELDS.into_iter().chain(NEVER_EMPTY).map(String::from);
    let all = of_s3.into_iter().chain(of_azure).chain(of_gcs).chain(others);
    assert_eq!(keys(&["Stores"]), all.filter(|key| key != "restore_timeout").collect());
}

#[test]
fn a_documented_default_changes_nothing() {
    let plain = serde_json::json!({"type": "file", "sub": {"dir": "/d", "name": "n"}, "history": {}});
    let parsed = |file: &Value| (parse_backup(&file.to_string()).unwrap(), parse_restore(&file.to_string()).unwrap());
    let mut checked = 0;
    for (key, default) in ["Settings for backups", "Settings for restores"].into_iter().flat_map(documented) {
        let Ok(default) = serde_json::from_str::<Value>(default.trim_matches('`')) else { continue };
        let mut file = plain.clone();
        *key.split('.').fold(&mut file, |value, key| &mut value[key]) = default;
        assert_eq!(parsed(&file), parsed(&plain), "{key}");
        checked += 1;
    }
    assert_eq!(checked, 19);
}

#[test]
fn a_backup_file_is_parsed() {
    let settings = parse_backup(&format!(r#"{{"version":1,"type":"s3","interval":"5m",{S3}}}"#)).unwrap();
    let Location::S3(s3) = &settings.location else { panic!("{settings:?}") };
    assert_eq!((s3.bucket.as_str(), s3.path.as_str()), ("b", "p/db.gz"));
    assert_eq!(settings.location.to_string(), "s3://b/p/db.gz");
    assert_eq!(settings.interval, Duration::from_secs(300));
    assert_eq!((settings.verify, settings.keep), (VERIFY_INTERVAL, Keep::All));
    assert!(settings.compress && !settings.vacuum && !settings.timestamp && !settings.adopt);

    let file = r#""type":"file","SUB":{"dir":"/d","name":"n"},"interval":1000000000,"_other":[1],"vacuum":null"#;
    let settings = parse_backup(&format!(r#"{{{file},"timestamp":true,"keep":"30d","no_compress":true}}"#)).unwrap();
    assert_eq!(settings.location.to_string(), "dir:/d, file:n");
    assert_eq!((settings.interval, settings.keep), (Duration::from_secs(1), Keep::For(DAY * 30)));
    assert_eq!(settings.history, None);
    let settings = parse_backup(&format!(r#"{{{file},"timestamp":true,"keep":7,"history":{{"keep":"7d"}}}}"#)).unwrap();
    assert_eq!(settings.keep, Keep::Newest(7));
    let every = ARCHIVE_INTERVAL;
    let base_every = BASE_INTERVAL;
    let renew_after = RENEW_AFTER;
    let history = ArchiveSettings { every, keep: Some(DAY * 7), tiers: Tiers::default(), base_every, renew_after };
    assert_eq!(settings.history, Some(history.clone()));
    let tiers = r#""keep_hourly":1,"keep_daily":2,"keep_weekly":3,"keep_monthly":4"#;
    let settings = parse_backup(&format!(r#"{{{file},"history":{{"keep":"7d","base_every":"1d",{tiers}}}}}"#)).unwrap();
    let tiers = Tiers { hourly: 1, daily: 2, weekly: 3, monthly: 4, yearly: 0 };
    let renew_after = DAY * 2 * 4 * 31;
    assert_eq!(settings.history, Some(ArchiveSettings { tiers, base_every: DAY, renew_after, ..history }));
}

#[test]
fn an_invalid_backup_file_is_refused() {
    let s3 = |rest: &str| format!(r#"{{"type":"s3",{S3},{rest}}}"#);
    let file =
        |dir: &str, name: &str| format!(r#"{{"type":"file","interval":"1s","sub":{{"dir":"{dir}","name":"{name}"}}}}"#);
    let unknown = r#"unknown field "compress"; did you mean "no_compress"?"#;
    check(&s3(r#""interval":"1s","compress":true"#), unknown);
    let unknown = r#"unknown field "directory"; did you mean "dir"?"#;
    check(r#"{"type":"file","interval":"1s","sub":{"directory":"/d","name":"n"}}"#, unknown);
    check("not json", "invalid character 'o' in literal null (expecting 'u')");
    check("[]", "expected a JSON object");
    check(r#"{"version":2}"#, "invalid version");
    check(r#"{"version":1}"#, "unsupported storage type: type is missing; use s3, gcs, azure or file");
    check(r#"{"type":"ftp","interval":"1s"}"#, r#"unsupported storage type "ftp"; use s3, gcs, azure or file"#);
    check(&s3(r#""interval":"0s""#), "invalid interval: it must be greater than 0");
    check(&s3(r#""interval":"-1s""#), "invalid interval: it must be greater than 0");
    check(&s3(r#""version":1"#), "invalid interval: set interval, history, or both");
    check(&s3(r#""interval":"0s","history":{}"#), "invalid interval: it must be greater than 0");
    check(&s3(r#""interval":"xx""#), "time: invalid duration \"xx\"");
    check(&s3(r#""interval":"1s","keep":3"#), "keep needs timestamp: without it there is only one backup");
    check(
        &s3(r#""interval":"1s","timestamp":true,"keep":"soon""#),
        "invalid keep \"soon\": use a number of backups, or a time such as \"30d\"",
    );
    let invalid = "invalid keep 7 of history: use a time such as \"7d\"";
    check(&s3(r#""interval":"1s","history":{"keep":7}"#), invalid);
    check(&s3(r#""history":{"base_every":"0s"}"#), "invalid base_every \"0s\" of history: use a time such as \"1h\"");
    let invalid = "invalid keep_daily \"7d\" of history: use a number of base backups";
    check(&s3(r#""history":{"keep":"1d","keep_daily":"7d"}"#), invalid);
    let alone = "keep_hourly, keep_daily, keep_weekly, keep_monthly and keep_yearly need keep in history: without it nothing is removed";
    check(&s3(r#""history":{"keep_daily":7}"#), alone);
    check(r#"{"type":"s3","interval":"1s"}"#, "bucket is missing");
    let alone = "encrypt_to and decrypt_with must be given together: backups are read back to check them";
    check(&s3(r#""interval":"1s","encrypt_to":["age1x"]"#), alone);
    check(&s3(r#""interval":"1s","decrypt_with":"/key""#), alone);
    let secret = r#""interval":"1s","encrypt_to":["age1x"],"decrypt_with":"AGE-SECRET-KEY-1""#;
    check(&s3(secret), "decrypt_with must be the path of a file with the key, not the key itself");
    check(&file("rel", "n"), "directory path must be absolute: rel");
    check(&file("/d", "a/b"), "invalid file parameter: a/b (must be a simple filename without path separators)");

    #[track_caller]
    fn check(text: &str, want: &str) {
        assert_eq!(parse_backup(text).unwrap_err().to_string(), want, "{text}");
    }
}

#[test]
fn a_bandwidth_has_a_unit_that_leaves_no_doubt() {
    let parsed = |text: &str| bandwidth(&serde_json::from_str(text).unwrap()).ok().flatten();
    for text in ["5000000", r#""5MB/s""#, r#""40 Mbit/s""#, r#""0.005GB""#] {
        assert_eq!(parsed(text), Some(5_000_000), "{text}");
    }
    assert_eq!(parsed(r#""64KiB/s""#), Some(65_536));
    for text in ["5", "0", "-1", "true", r#""5""#, r#""5Mb/s""#, r#""5MB/h""#, r#""-5MB""#, r#""""#] {
        assert_eq!(parsed(text), None, "{text}");
    }
}

#[test]
fn a_setting_that_cannot_work_is_refused_by_its_name() {
    let s3 = r#""bucket":"b","path":"p""#;
    let azure = r#""account":"a","container":"c","path":"p""#;
    for (kind, required, more, key) in [
        ("s3", s3, r#""server_side_encryption":"yes""#, "invalid server_side_encryption"),
        ("s3", s3, r#""server_side_encryption":"aws:kms","kms_key_id":"""#, "kms_key_id is empty"),
        ("s3", s3, r#""kms_key_id":"k""#, "kms_key_id needs"),
        ("s3", s3, r#""storage_class":"DEEP_ARCHIVE""#, "invalid storage_class"),
        ("s3", s3, r#""storage_class":"glacier""#, "invalid storage_class"),
        ("gcs", r#""bucket":"b","name":"n""#, r#""kms_key_id":"k""#, r#"unknown field "kms_key_id""#),
        ("s3", s3, r#""server_side_encryption":"AES256","sse_kms_key_id":"k""#, "kms_key_id needs"),
        ("gcs", r#""bucket":"b","name":"n""#, r#""kms_key_name":"k""#, "invalid kms_key_name"),
        ("gcs", r#""bucket":"b","name":"n""#, r#""kms_key_name":"""#, "kms_key_name is empty"),
        ("file", r#""dir":"/d""#, r#""name":"METADATA.json""#, "invalid file parameter: METADATA.json is reserved"),
        ("azure", azure, r#""storage_class":"Cool""#, r#"unknown field "storage_class""#),
        ("azure", azure, r#""account_key":"k","sas_token":"t""#, "account_key and sas_token"),
        ("azure", azure, r#""endpoint":"a.example.com?sig=1""#, "endpoint must not"),
        ("azure", r#""account":"a""#, r#""path":"p""#, "container is missing"),
        ("azure", r#""account":"a.b/""#, r#""container":"c","path":"p""#, "invalid account"),
    ] {
        let error = parse_backup(&format!(r#"{{"type":"{kind}","history":{{}},"sub":{{{required},{more}}}}}"#));
        assert!(error.as_ref().is_err_and(|error| error.to_string().starts_with(key)), "{more}: {error:?}");
    }
}

#[test]
fn the_settings_of_rqlite_10_11_are_taken() {
    let sub = r#"{"bucket":"b","path":"p","server_side_encryption":"aws:kms:dsse","sse_kms_key_id":"alias/k"}"#;
    let backup = parse_backup(&format!(r#"{{"type":"s3","interval":1000000000.0,"sub":{sub}}}"#)).unwrap();
    assert_eq!(backup.interval, Duration::from_secs(1));
    assert!(matches!(backup.location, Location::S3(settings) if settings.kms_key_id == "alias/k"));
}

#[test]
fn a_missing_file_differs_from_an_invalid_one() {
    let world = rqlite_os::world();
    let file = tempfile::NamedTempFile::new().unwrap();
    assert!(matches!(backup(&world, file.path()), Err(Error::Invalid { .. })));
    assert!(matches!(backup(&world, &file.path().with_extension("missing")), Err(Error::Unreadable { .. })));
}

#[test]
fn a_restore_file_is_parsed() {
    let settings = parse_restore(&format!(r#"{{"type":"s3","timeout":"5s","latest":true,{S3}}}"#)).unwrap();
    assert_eq!(
        (settings.timeout, settings.continue_on_failure, settings.latest),
        (Duration::from_secs(5), false, true)
    );
    let settings =
        parse_restore(r#"{"type":"file","continue_on_failure":true,"sub":{"dir":"/d","name":"n"}}"#).unwrap();
    assert_eq!((settings.timeout, settings.continue_on_failure), (RESTORE_TIMEOUT, true));

    let settings = parse_restore(&format!(r#"{{"type":"s3","at":"a/7","decrypt_with":"/key",{S3}}}"#)).unwrap();
    assert_eq!(
        settings.at,
        Target::Point(crate::archive::restore::RecoveryPoint::Entry { timeline: "a".into(), index: 7 })
    );
    assert!(matches!(&settings.location, Location::Encrypted(_, keys) if keys.decrypt_with == Path::new("/key")));
    let of_backups = parse_restore(&format!(r#"{{"type":"s3","interval":"5m","vacuum":true,{S3}}}"#));
    assert!(of_backups.is_ok(), "one file can serve for both");
    let unknown = parse_restore(&format!(r#"{{"type":"s3","time_out":"5s",{S3}}}"#));
    assert_eq!(unknown.unwrap_err().to_string(), r#"unknown field "time_out"; did you mean "timeout"?"#);
    let both = parse_restore(&format!(r#"{{"type":"s3","at":"a/7","latest":true,{S3}}}"#));
    assert_eq!(both.unwrap_err().to_string(), "at and latest exclude each other");
    let wrong = parse_restore(&format!(r#"{{"type":"s3","at":"12h",{S3}}}"#));
    assert_eq!(
        wrong.unwrap_err().to_string(),
        "at: 12h is neither a time such as 2026-12-21T14:03:00Z, nor TIMELINE/INDEX"
    );
}

#[test]
fn a_secret_in_the_wrong_key_is_not_shown() {
    let azure = r#""type": "azure", "sub": {"container": "c", "path": "p", "account":"#;
    for fields in [
        format!(r#"{azure} "HIDDEN=="}}"#),
        format!(r#"{azure} "a", "endpoint": "AccountName=a;AccountKey=HIDDEN=="}}"#),
        format!(r#"{azure} "a"}}, "encrypt_to": "AGE-SECRET-KEY-HIDDEN""#),
        format!(r#"{azure} "a"}}, "decrypt_with": " # created: today\nAGE-SECRET-KEY-HIDDEN""#),
        r#""type": "s3", "sub": {"bucket": "b", "path": "p", "server_side_encryption": "HIDDEN"}"#.into(),
    ] {
        let error = parse_restore(&format!("{{{fields}}}")).unwrap_err().to_string();
        assert!(!error.contains("HIDDEN") && !error.contains("invalid character"), "{error}");
    }
}
