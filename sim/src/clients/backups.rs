//! Backups in every format, also with clients that are slow or disconnect.

use std::time::Duration;

use rqlite::world::Event;

use super::http::{CallOptions, Client, Disconnect, Reply};
use crate::cluster::shared::Shared;
use crate::database::backup_form::Form;
use crate::random::Random;

/// Requests a random backup. Returns whether it was answered, or the client disconnected on purpose.
pub async fn backup(client: &mut Client, random: &mut Random, shared: &Shared) -> bool {
    let form = Form::draw(random);
    let is_local = form.is_noleader && client.servers() > 1;
    let baseline = (!is_local).then(|| shared.history().baseline());
    let mut options = CallOptions::new(Duration::from_secs(15));
    match random.below(8) {
        0 => options = options.disconnecting(Disconnect::Receiving(random.below(60_000) as usize)),
        1 | 2 => options = options.slow(Duration::from_millis(random.below(60))),
        _ => {}
    }
    let result = client.get(&form.path(), options).await;
    if options.disconnect.is_some() {
        shared.history().reached.note(Event::BackupClientVanished);
    }
    match result {
        Ok(answer) if answer.status == 200 => {
            // If the cluster starts from a backup, a node's local data is empty until that backup arrives.
            if form.is_noleader && shared.history().may_be_empty(answer.index) {
                return true;
            }
            shared.check_backup(baseline, form, answer.index, &answer.body);
            if !options.pause.is_zero() {
                shared.history().reached.note(Event::BackupBySlowClient);
            }
            true
        }
        _ => options.disconnect.is_some(),
    }
}

/// Requests a backup of the leader's database file, and checks it. Returns the reply as the error if there is no
/// backup.
pub async fn plain(client: &mut Client, shared: &Shared) -> Result<(), Reply> {
    let baseline = shared.history().baseline();
    match client.get("/db/backup", Duration::from_secs(20)).await {
        Ok(answer) if answer.status == 200 => {
            shared.check_backup(Some(baseline), Form::PLAIN, answer.index, &answer.body);
            Ok(())
        }
        reply => Err(reply),
    }
}
