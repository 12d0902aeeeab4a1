//! `.promote`: shows what other clusters in the object store have that this one lacks, and sets them aside. On a standby,
//! it makes that production. `.promote NODEID` is rqlite's command, which makes a read replica a voter.

use serde::Deserialize;

use super::cluster::change_role;
use crate::connection::client::{Request, accepted};
use crate::error::Error;
use crate::session::Session;
use crate::terminal::confirm::confirm;
use rqlite_base::escape::line;

#[derive(Deserialize)]
struct Promotion {
    set_aside: Vec<Other>,
    standby: Option<Standby>,
}

#[derive(Deserialize)]
struct Standby {
    at: String,
    current_at: String,
    warnings: Vec<String>,
}

#[derive(Deserialize)]
struct Other {
    name: String,
    last_write: String,
    writes: String,
    setting: String,
}

pub(crate) async fn promote(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let path = match argument.unwrap_or_default().trim() {
        "" => "auto-backup?promote",
        "force" => "auto-backup?promote&force",
        id => return change_role(session, "promote", id).await,
    };
    session.refuse_in_transaction(".promote")?;
    let Promotion { set_aside: others, standby } = match send(session, &format!("{path}&dry_run")).await {
        Err(Error::Response(why)) if why.ends_with("runs without -auto-backup") => {
            return Err(Error::Response(format!("{why}; to make a read replica a voter, type .promote NODEID")));
        }
        preview => preview?,
    };
    if let Some(preview) = standby {
        return promote_standby(session, path, &preview).await;
    }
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
    for Other { name, setting, .. } in send(session, path).await?.set_aside {
        let text = format!("Set aside {name}. Until retention removes it, restore it with {setting}");
        session.print(&format!("{}\n", line(&text)))?;
    }
    session.print("Recoveries now take this cluster\n")
}

async fn promote_standby(session: &mut Session, path: &str, preview: &Standby) -> Result<(), Error> {
    if session.behaviour.confirms {
        warn(session, preview)?;
        confirm("This standby will stop following, and take the place of production. Continue?")?;
    }
    if let Some(promoted) = send(session, path).await?.standby {
        warn(session, &promoted)?;
        let text = format!("Promoted at {}, with all writes until {}", promoted.at, promoted.current_at);
        session.print(&format!("{}\n", line(&text)))?;
    }
    session.print("This node is now production, and takes writes\n")
}

fn warn(session: &mut Session, standby: &Standby) -> Result<(), Error> {
    standby.warnings.iter().try_for_each(|warning| session.print(&format!("Warning: {}\n", line(warning))))
}

async fn send(session: &mut Session, path: &str) -> Result<Promotion, Error> {
    let response = session.client.send(Request::post(path).without_timeout()).await?;
    accepted(response).await?.json().await
}
