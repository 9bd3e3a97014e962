//! The flags that select a configuration, and how they combine with the file and the environment.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
};

use clap::Args;
use ratified_coordinator::{Config, spi::Sources};

/// The maximum size of a configuration file.
const MAX_CONFIG_BYTES: u64 = 1 << 20;

#[derive(Debug, Args)]
pub(super) struct Settings {
    /// TOML configuration file. `RATIFIED_<KEY>` variables and flags override it.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Data directory of the embedded store.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Listen address; port 0 picks a free port.
    #[arg(long, value_name = "ADDR")]
    listen: Option<String>,
    /// Allow a non-loopback listen address without TLS or authentication.
    #[arg(long)]
    insecure_allow_remote: bool,
    /// Set a configuration key; repeatable.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    set: Vec<(String, String)>,
}

impl Settings {
    /// Combines the file, the environment and the flags. Returns the configuration, and its sources for warnings.
    pub(super) fn resolve(&self) -> Result<(Config, Sources), String> {
        // The lossy conversion is safe: no key contains U+FFFD, so a name that is not UTF-8 cannot match a key.
        let environment = env::vars_os().map(|(name, value)| (name.to_string_lossy().into_owned(), value)).collect();
        let mut sources = Sources { environment, ..Sources::default() };
        if let Some(path) = &self.config {
            let text = read_config_file(path).map_err(|e| format!("{}: {e}", path.display()))?;
            sources.file = Some((path.clone(), text));
        }
        sources.flags = self.set.iter().map(|(key, value)| (key.clone(), value.into())).collect();
        // The dedicated flags come last, so they override `--set`.
        if let Some(dir) = &self.data_dir {
            sources.flags.push(("data_dir".to_owned(), dir.into()));
        }
        if let Some(listen) = &self.listen {
            sources.flags.push(("listen".to_owned(), listen.into()));
        }
        if self.insecure_allow_remote {
            sources.flags.push(("insecure_allow_remote".to_owned(), "true".into()));
        }
        let config = sources.resolve().map_err(|e| e.to_string())?;
        Ok((config, sources))
    }
}

fn parse_key_value(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("must be KEY=VALUE")?;
    Ok((key.trim().to_owned(), value.trim().to_owned()))
}

/// Reads the configuration file. It must be a regular file, because a pipe could block forever and a device may never
/// reach its end.
fn read_config_file(path: &Path) -> io::Result<String> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    if metadata.len() > MAX_CONFIG_BYTES {
        return Err(io::Error::other(format!("configuration file exceeds the limit of {MAX_CONFIG_BYTES} bytes")));
    }
    fs::read_to_string(path)
}
