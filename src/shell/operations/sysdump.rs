//! The command `.sysdump`, which writes diagnostics of all nodes of the cluster to one file.

use std::path::Path;

use crate::connection::client::{Request, status_line};
use crate::error::Error;
use crate::files::target_file::TargetFile;
use crate::names;
use crate::operations::cluster;
use crate::output::tree::Tree;
use crate::session::Session;

const PATHS: [&str; 4] = ["status?pretty", "nodes?pretty", "readyz", "debug/vars"];

pub(crate) async fn sysdump(session: &mut Session, argument: Option<&str>) -> Result<(), Error> {
    let name = argument.ok_or_else(|| Error::Usage("please specify an output file for the sysdump".into()))?;
    let name = &names::only(name);
    let mut file = TargetFile::create(Path::new(name))?;
    let Tree::Map(nodes) = cluster::tree(session, "nodes").await? else {
        return Err(Error::Unexpected("no map of nodes".into()));
    };
    let addresses = nodes.values().filter_map(|node| node.get("api_addr")?.text()).filter(|it| !it.is_empty());
    for address in addresses {
        if let Err(error) = dump_node(session, address, &mut file).await {
            file.append(format!("Error sysdumping {address}: {error}\n").as_bytes())?;
        }
    }
    file.finish()
}

async fn dump_node(session: &mut Session, address: &str, file: &mut TargetFile) -> Result<(), Error> {
    let host = address.split_once("://").map_or(address, |(_, host)| host).trim_end_matches('/');
    for path in PATHS {
        let response = session.client.send_to(host, &Request::get(path)).await?;
        let rule = "=========================================";
        let status = response.status;
        let head = format!("\n{rule}\nURL: {address}/{path}\nStatus: {}\n\n", status_line(status));
        let body = response.collect().await?;
        file.append(head.as_bytes())?;
        if status.is_success() {
            file.append(&body)?;
        }
    }
    Ok(())
}
