//! The global options.

use std::path::PathBuf;

/// Options that every command takes.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Global {
    /// The data directory [default: `data_dir` of the configuration, or ./thalweg-data]
    #[arg(long, global = true, value_name = "DIR", env = "THALWEG_DATA_DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// A TOML configuration file with the broker's or the engine's settings; unknown keys are errors
    #[arg(long, global = true, value_name = "FILE", env = "THALWEG_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// Print JSON: one object, or one object per line for lists
    #[arg(long, global = true)]
    pub(crate) json: bool,
}
