//! `ref` and `publish`.

use std::fmt;

use anyhow::{Result, ensure};
use serde::Serialize;
use terminal::escape_control;

use super::args::RefArgs;
use crate::repository::{Repository, list_refs, publish_label, resolve_version, set_ref};
use crate::text::short;

#[derive(Serialize)]
pub(super) struct Refs {
    refs: Vec<Ref>,
}

#[derive(Serialize)]
struct Ref {
    name: String,
    version: String,
}

impl fmt::Display for Refs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Ref { name, version } in &self.refs {
            writeln!(f, "{}  {}", short(version), escape_control(name))?;
        }
        Ok(())
    }
}

pub(super) fn refs(repository: &mut Repository, args: &RefArgs) -> Result<Refs> {
    let name = args.name.as_deref();
    let version = args.version.as_deref();
    if let Some(name) = name.filter(|_| args.delete || version.is_some()) {
        let target = version
            .map(|name| resolve_version(repository, name))
            .transpose()?;
        set_ref(repository, name, target.as_ref())?;
    }
    let mut refs = list_refs(repository)?;
    if let Some(name) = name {
        let published = format!("published/{name}");
        refs.retain(|(known, _)| *known == name || *known == published);
        ensure!(args.delete || !refs.is_empty(), "there is no ref {name:?}");
    }
    let refs = refs.into_iter().map(|(name, version)| Ref {
        name,
        version: version.id().to_string(),
    });
    Ok(Refs {
        refs: refs.collect(),
    })
}

#[derive(Serialize)]
pub(super) struct PublishReport {
    name: String,
    kind: &'static str,
    version: String,
}

impl fmt::Display for PublishReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.kind;
        let name = &self.name;
        let version = short(&self.version);
        writeln!(
            f,
            "Published the {kind} {name:?} at {version}. The next sync shares it."
        )
    }
}

pub(super) fn publish(repository: &mut Repository, name: &str) -> Result<PublishReport> {
    let (kind, version) = publish_label(repository, name)?;
    Ok(PublishReport {
        name: name.to_owned(),
        kind,
        version: version.id().to_string(),
    })
}
