//! What clients do: writes, transactions, reads at all consistency levels, backups, and loads of valid and invalid
//! files.

pub mod backups;
pub mod balancer;
pub mod elections;
pub mod http;
pub mod loads;
pub mod named_points;
mod overload;
pub mod past;
pub mod progress;
pub mod reads;
mod registers;
mod repeated;
mod steady_leader;
pub mod stream;
pub mod transactions;
pub mod undo;
pub mod writes;

use std::time::Duration;

use crate::cluster::shared::{Phase, Shared};
use crate::database::generated;
use crate::plan::workload::Workload;
use crate::random::Random;
use crate::world::clock;
use http::Client;
use rqlite::world::Event;

#[derive(Clone, Copy)]
enum Call {
    Write,
    Transaction,
    Read,
    Backup,
    Load,
    Text,
    BadLoad,
    Generated,
}

/// Runs one client until the chaos phase ends. If `creates` is set, the client first creates the schema. A client has
/// two connections, so that it can send two loads at once.
pub async fn run(
    number: u64,
    creates: bool,
    clients: [Client; 2],
    mut random: Random,
    options: Workload,
    shared: Shared,
) {
    let [mut client, mut second] = clients;
    let application = generated::schema(&options);
    if creates {
        while !writes::create_schema(&mut client, &options, &shared).await {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        shared.enter(Phase::Chaos);
    }
    shared.wait_for(Phase::Chaos).await;
    let began = clock::elapsed();
    if number > 0 && number <= options.probes {
        reads::probe(&mut client, options.probe_levels, &mut random, &shared).await;
    }
    if options.has_stream && number == options.probes + 1 {
        writes::stream(&mut client, &mut random, &shared).await;
    }
    let calls = [
        (Call::Write, options.writes),
        (Call::Read, options.reads),
        (Call::Backup, options.backups),
        (Call::Load, options.loads),
        (Call::Text, options.texts),
        (Call::BadLoad, options.bad_loads),
        (Call::Transaction, options.transactions),
        (Call::Generated, options.generated),
    ];
    while shared.phase() == Phase::Chaos {
        if client.servers() > 1 && random.chance(1, 8) {
            client.switch_to(random.below(client.servers() as u64) as usize);
        }
        if random.chance(1, 60) {
            give_up_early(&mut client, &mut random, &options, &shared).await;
        }
        shared.history().reached.note(Event::Call);
        let since_ms = (clock::elapsed() - began).as_millis() as u64;
        let call = match options.lull_ms {
            _ if shared.lacks_writes() => Call::Write,
            Some((from, length)) if (from..from + length).contains(&since_ms) => Call::Read,
            _ => random.weighted(&calls),
        };
        let call = if matches!(call, Call::Load | Call::Text) && !shared.history().may_replace_data() {
            Call::Write
        } else {
            call
        };
        let answered = match call {
            Call::Write => match random.below(6) {
                0 => registers::call(&mut client, &mut random, &shared).await,
                _ => writes::write(&mut client, &mut random, &options, &shared).await,
            },
            Call::Generated => {
                let application = application.as_ref().expect("these calls come with a schema");
                match random.below(4) {
                    0 => reads::query(&mut client, application, &mut random, &shared).await,
                    _ => writes::generated(&mut client, application, &mut random, &options, &shared).await,
                }
            }
            Call::Transaction => {
                transactions::call(&mut client, application.as_ref(), &mut random, options.value_bytes, &shared).await
            }
            Call::Read => reads::read(&mut client, &mut random, &shared).await,
            Call::Backup => backups::backup(&mut client, &mut random, &shared).await,
            Call::Load => match random.below(4) {
                0 => loads::two_loads([&mut client, &mut second], &mut random, &options, &shared).await,
                _ => loads::load(&mut client, &mut random, &options, &shared).await,
            },
            Call::Text => loads::text(&mut client, &mut random, options.value_bytes, &shared).await,
            Call::BadLoad => loads::bad_load(&mut client, &mut random, &shared).await,
        };
        // After a call without an answer the client waits a little longer, as real clients do.
        let pause_ms = if answered { random.below(options.pause_ms + 1) } else { 50 + random.below(200) };
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }
    shared.finish_client();
}

/// Asks for a snapshot or a leadership transfer, both of which take a while, and usually disconnects before the answer.
async fn give_up_early(client: &mut Client, random: &mut Random, options: &Workload, shared: &Shared) {
    let path = if random.chance(2, 3) || options.keeps_leader { "/snapshot" } else { "/leader?wait&timeout=5s" };
    let call_options = Duration::from_millis(random.below(120));
    if client.post(path, "", call_options).await.is_err() {
        shared.history().reached.note(Event::OperationGivenUpEarly);
    }
}
