//! `keyward cluster recover --store`: compares the survivor with a store before the recovery.

use clap::Args;
use keyward_node::RecoverArgs;
use keyward_object_store::S3Options;
use keyward_terminal::output::errln;
use keyward_terminal::{ConnectArgs, Failure};

use super::lineage::Lineage;
use super::manifest::Manifest;

/// The options of `keyward cluster recover`.
#[derive(Args)]
pub struct RecoverWithStore {
    #[command(flatten)]
    recover: RecoverArgs,
    /// The store of `keyward backup run`: a directory, or s3://BUCKET/PREFIX. The command then fails if
    /// the store has changes that this node lacks
    #[arg(long, value_name = "STORE")]
    store: Option<String>,
    #[command(flatten)]
    s3: S3Options,
}

impl RecoverWithStore {
    /// Returns the options of the recovery, unless it would lose what the store has.
    pub async fn checked(self, connect: &ConnectArgs) -> Result<RecoverArgs, Failure> {
        let Some(location) = &self.store else { return Ok(self.recover) };
        let (store, survivor) =
            (super::open(connect, location, &self.s3)?, self.recover.read_survivor().await?);
        let (state, url) = (survivor.state(), store.url(""));
        let mut known = Manifest::read(&store).await?.map(|it| it.lineage).unwrap_or_default();
        let lineage = Lineage::read(&store, &hex::encode(state.region_id()), &mut known).await?;
        let history = hex::encode(state.history_id());
        let own = lineage.ends.iter().find(|end| end.history == history);
        let Some((end, position)) = own.and_then(|end| Some((end, end.positions.first()?))) else {
            return Err(Failure::new(format!(
                "{url} has no backup of this node's history from Region version 11 or later, so \
                 nothing was compared or changed"
            ))
            .next("pass --store what this Region's `keyward backup run` had as --to, or omit it"));
        };
        if let Some((_, why)) =
            lineage.unplaced.iter().find(|it| it.0.taken_ms > end.snapshot.taken_ms)
        {
            return Err(Failure::new(format!(
                "a later snapshot cannot be compared: {}",
                why.message()
            ))
            .next("remove that cause, or omit --store"));
        }
        let restore_both = format!(
            "restore both instead: move this node's data directory aside, and run `keyward backup \
             restore --from {location} --merge THAT_DIRECTORY`"
        );
        // The journal forgets its oldest entries.
        let is_forgotten = survivor.passed().first().is_some_and(|it| position.number < it.number);
        if !is_forgotten && !survivor.passed().contains(position) {
            return Err(Failure::new(format!(
                "{url} has changes that this node lacks, so nothing was changed: the store ends at \
                 change {}, and this node at {}",
                position.number,
                state.journal().head().number
            ))
            .next(restore_both));
        }
        let is_known = |at: &_| state.includes(*at) || survivor.passed().contains(at);
        let mut others = lineage.ends.iter().filter(|end| end.history != history);
        if let Some(end) =
            others.find(|end| !end.positions.is_empty() && !end.positions.iter().any(is_known))
        {
            return Err(Failure::new(format!(
                "{url} has another history that this node has not merged, so nothing was changed: it \
                 ends with {}",
                end.snapshot.name()
            ))
            .next(restore_both));
        }
        errln!("This node has all changes that {url} has.");
        Ok(self.recover)
    }
}
