use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use weft_model::View;

use crate::consensus::machine::{Machine, Replica};
use crate::log::TypeConfig;
use crate::store::tests::{claim, header};
use crate::store::{LogStore, Store};
use crate::watch::{WatchHub, WatchLimits};

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, Machine, (tempfile::TempDir, Store)> for Builder {
    async fn build(
        &self,
    ) -> Result<((tempfile::TempDir, Store), LogStore, Machine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::create(dir.path(), header(), claim(dir.path())).unwrap();
        let hub = WatchHub::new(View::default(), WatchLimits::default());
        let machine = Machine::new(Replica::default(), hub, store.snapshots());
        let log = store.log();
        Ok(((dir, store), log, machine))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_passes_openraft_suite() {
    Suite::test_all(Builder).await.unwrap();
}
