//! Backups in every form, also of clients that are slow or disappear.

use std::time::Duration;

use super::http::{CallOptions, Client, Vanishes};
use crate::cluster::shared::Shared;
use crate::database::backup_form::Form;
use crate::random::Random;

/// Requests a random backup. Returns whether there was an answer, or none was wanted.
pub async fn backup(client: &mut Client, random: &mut Random, shared: &Shared) -> bool {
    let form = Form::draw(random);
    let is_local = form.is_noleader && client.servers() > 1;
    let floor = (!is_local).then(|| shared.history().floor());
    let mut manner = CallOptions::new(Duration::from_secs(15));
    match random.below(8) {
        0 => manner = manner.vanishing(Vanishes::Receiving(random.below(60_000) as usize)),
        1 | 2 => manner = manner.slow(Duration::from_millis(random.below(60))),
        _ => {}
    }
    let result = client.get(&form.path(), manner).await;
    if manner.vanishes.is_some() {
        shared.history().reached.note("backups: client vanished");
    }
    match result {
        Ok(answer) if answer.status == 200 => {
            shared.check_backup(floor, form, answer.index, &answer.body);
            if !manner.pause.is_zero() {
                shared.history().reached.note("backups: of a slow client");
            }
            true
        }
        _ => manner.vanishes.is_some(),
    }
}
