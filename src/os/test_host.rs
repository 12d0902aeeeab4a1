//! A host for the tests of other crates, for code that reads environment variables.

use std::io;
use std::sync::Arc;

use rqlite_base::world::World;
use rqlite_base::world::host::{Facts, Host};

type Variables = &'static [(&'static str, &'static str)];

/// Returns the real world, but with only these environment variables.
pub fn world_with(variables: Variables) -> World {
    World { host: Arc::new(TestHost(variables)), ..crate::world() }
}

struct TestHost(Variables);

impl Host for TestHost {
    fn facts(&self) -> Facts {
        Facts::default()
    }

    fn descriptors(&self) -> usize {
        0
    }

    fn env(&self, name: &str) -> Option<String> {
        self.0.iter().find(|(known, _)| *known == name).map(|(_, value)| value.to_string())
    }

    fn print(&self, _text: &[u8]) -> io::Result<()> {
        Ok(())
    }
}
