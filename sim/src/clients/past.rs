//! Time travel: backups of earlier states, from a node's recent past or from pages in the log archive.

use std::time::Duration;

use super::http::Client;
use crate::cluster::shared::{Phase, Shared};
use crate::database::backup_form::Form;
use crate::random::Random;

/// Asks for the state after random entries until the chaos phase ends. A node may refuse, but what it sends has to be right.
pub async fn travel(mut client: Client, mut random: Random, shared: Shared) {
    shared.wait_for(Phase::Chaos).await;
    let first = shared.history().baseline();
    loop {
        tokio::time::sleep(Duration::from_millis(random.between(300, 4_000))).await;
        if shared.phase() != Phase::Chaos {
            return;
        }
        client.switch_to(random.below(client.servers() as u64) as usize);
        let last = shared.history().baseline().max(first);
        let back = if random.chance(1, 2) { 20 } else { last };
        let index = last.saturating_sub(random.below(back + 1)).max(first);
        let form = Form::draw(&mut random);
        shared.history().reached.note("past: asked for");
        let answer = client.get(&format!("{}&at=recent/{index}&timeout=5s", form.path()), Duration::from_secs(8)).await;
        if let Some(answer) = answer.ok().filter(|answer| answer.status == 200) {
            shared.check_backup(None, form, Some(index), &answer.body);
            shared.history().reached.note("past: read from a node");
        }
    }
}
