//! Nodes that were started with different flags. Clients see no difference, whichever node leads.

use harness::cluster::{Cluster, wait_until_formed};
use harness::node::get;
use harness::wait::eventually;

#[test]
fn most_voters_decide_whether_foreign_keys_are_enforced() {
    let mut cluster = Cluster::form(3);
    cluster.nodes[0].execute("CREATE TABLE p(id INTEGER PRIMARY KEY)");
    cluster.nodes[0].execute("CREATE TABLE c(p REFERENCES p)");
    // After each restart: whether foreign keys are enforced, and which nodes say that they differ from the cluster.
    for (restarted, is_enforced, differ) in
        [(0, false, [true, false, false]), (1, true, [false, false, true]), (2, true, [false; 3])]
    {
        let node = &mut cluster.nodes[restarted];
        node.kill();
        node.add_flags(&["-fk"]);
        node.spawn();
        wait_until_formed(node);
        let differs = |at: usize| get(&cluster.nodes[at], "/status?key=store.differences").text().contains("-fk");
        eventually("the nodes agree on -fk", || [0, 1, 2].map(differs) == differ);
        if let Some(at) = differ.iter().position(|differs| *differs) {
            let difference = match is_enforced {
                true => "this node was started without -fk, but the cluster enforces foreign keys",
                false => "this node was started with -fk, but the cluster ignores foreign keys",
            };
            eventually("the node says so", || cluster.nodes[at].log().contains(difference));
        }
        let insert = cluster.nodes[0].post("/db/execute", r#"["INSERT INTO c VALUES(7)"]"#).text();
        assert_eq!(insert.contains("FOREIGN KEY constraint failed"), is_enforced, "{insert}");
    }
}
