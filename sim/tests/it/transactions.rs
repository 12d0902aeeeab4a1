//! Conflicts of transactions that random runs rarely have: there, a transaction whose reads are outdated mostly has such a write too.

use sim::clients::stream::Stream;
use sim::database::execute::statement;

use crate::script::{self, CREATE, INSERT, Pair, VOTER, execute, get};

/// The other write doesn't touch what the transaction writes.
#[test]
fn a_transaction_whose_read_is_outdated_is_not_committed() {
    script::pair(VOTER, async |Pair { mut leader, mut follower, .. }| {
        execute(&mut leader, CREATE).await;
        execute(&mut leader, r#"["CREATE TABLE counted(n)"]"#).await;
        let mut stream = Stream::new(&mut follower);
        let mut run = async |sql: &str| stream.execute(&statement(sql, vec![])).await.unwrap();
        for is_outdated in [false, true] {
            for sql in ["BEGIN CONCURRENT", "SELECT count(*) FROM t", "INSERT INTO counted VALUES(0)"] {
                run(sql).await.unwrap();
            }
            if is_outdated {
                execute(&mut leader, INSERT).await;
            }
            let committed = run("COMMIT").await;
            assert_eq!(committed.is_err(), is_outdated, "{committed:?}");
        }
        let counted = get(&mut leader, "/db/query?q=SELECT+count(*)+FROM+counted").await;
        assert_eq!(counted["results"][0]["values"][0][0], 1);
    });
}
