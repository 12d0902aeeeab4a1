//! `.promote`: shows what other clusters in the object store have that this one lacks, and sets them aside.

use serde::Deserialize;

use crate::connection::client::{Request, accepted};
use crate::error::Error;
use crate::session::Session;
use crate::terminal::confirm::confirm;
use rqlite_base::escape::line;

#[derive(Deserialize)]
struct Promotion {
    set_aside: Vec<Other>,
}

#[derive(Deserialize)]
struct Other {
    name: String,
    last_write: String,
    writes: String,
    setting: String,
}

pub(crate) async fn promote(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    if argument.is_some_and(|argument| !argument.trim().is_empty()) {
        return Err(Error::Usage("usage: .promote".into()));
    }
    session.refuse_in_transaction(".promote")?;
    let others = send(session, "auto-backup?promote&dry_run").await?;
    for Other { name, last_write, writes, .. } in &others {
        session
            .print(&format!("{}\n", line(&format!("{name}: last write {last_write}; this cluster lacks {writes}"))))?;
    }
    if others.is_empty() {
        session.print("The store has no write that this cluster lacks\n")?;
    }
    if session.behaviour.confirms {
        confirm("Recoveries will leave out the writes of all other clusters, also later ones. Continue?")?;
    }
    for Other { name, setting, .. } in send(session, "auto-backup?promote").await? {
        let text = format!("Set aside {name}. Until retention removes it, restore it with {setting}");
        session.print(&format!("{}\n", line(&text)))?;
    }
    session.print("Recoveries now take this cluster\n")
}

async fn send(session: &mut Session, path: &str) -> Result<Vec<Other>, Error> {
    let response = session.client.send(Request::post(path).without_timeout()).await?;
    let Promotion { set_aside } = accepted(response).await?.json().await?;
    Ok(set_aside)
}
