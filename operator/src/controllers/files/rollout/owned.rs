//! Reads and writes a ConfigMap that the operator keeps for a rollout: the stable copy, or the list of templates.
//!
//! Pods mount these, so they must outlive the OverlayNode. The operator may not delete ConfigMaps either. So the user's
//! ConfigMap is a second owner, and Kubernetes deletes them once both owners are gone. They have none of the user's labels,
//! so Argo CD and Flux don't prune them.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams, PostParams};
use overlay_client::ObjectName;
use overlay_files::rollout::State;
use serde_json::{Value, json};

use super::context::RolloutContext;
use super::desired::{Desired, Files, read_files};
use super::error::RolloutError;
use crate::api::{API_VERSION, KIND};
use crate::build::labels;
use crate::controllers::files::sync::quota::Permit;
use crate::controllers::files::sync::stable_copy::{STATE, state_of};
use crate::k8s::config_map;
use crate::log_target;

/// The annotation that tells people to which ConfigMap it belongs.
const COPY_OF: &str = "overlay.rustyonions.io/copy-of";

/// The ConfigMap as it was last read or written. Somebody may have edited it.
pub(crate) struct Found {
    pub(crate) state: Option<State>,
    pub(crate) content: ObjectName,
    pub(crate) owner_uids: Vec<String>,
    resource_version: String,
    file_names: Vec<String>,
}

impl Found {
    /// The state, if the files are those of its stable version.
    pub(crate) fn intact_state(&self) -> Option<&State> {
        self.state.as_ref().filter(|state| state.stable() == self.content)
    }

    fn of(config_map: ConfigMap) -> Result<Self, RolloutError> {
        let state = state_of(&config_map.metadata).map_err(RolloutError::LaterFormat)?;
        let owner_uids = config_map.owner_references().iter().map(|owner| owner.uid.clone()).collect();
        let resource_version = config_map.resource_version().unwrap_or_default();
        let files = config_map::files(config_map);
        let content = config_map::content(&files)?;
        Ok(Self { state, content, owner_uids, resource_version, file_names: files.into_keys().collect() })
    }
}

/// What a write does to the files.
pub(crate) enum NewFiles<'a> {
    Unchanged,
    /// Those of the user's ConfigMap, which must have this version.
    OfUser(ObjectName),
    /// Files from the mesh, with the share of the operator's memory that they take.
    OfKey {
        files: Files,
        _reservation: Permit<'a>,
    },
    These(Files),
}

/// Call [`Self::read`] before the first write, and after a failure.
pub(crate) struct OwnedConfigMap {
    purpose: &'static str,
    pub(crate) name: String,
    pub(crate) is_read: bool,
    /// None if it does not exist, or has not been read.
    pub(crate) found: Option<Found>,
    /// The owners that it should have.
    owners: Vec<Value>,
    /// Whether the API server has refused to change the owners.
    has_fixed_owners: bool,
}

impl OwnedConfigMap {
    pub(crate) fn new(purpose: &'static str, name: String) -> Self {
        Self { purpose, name, is_read: false, found: None, owners: Vec::new(), has_fixed_owners: false }
    }

    pub(crate) fn resource_version(&self) -> Option<&str> {
        self.found.as_ref().map(|found| found.resource_version.as_str())
    }

    pub(crate) async fn read(&mut self, context: &RolloutContext<'_>) -> Result<(), RolloutError> {
        let _permit = context.config_maps.permit().await;
        let found = context.config_maps.api().get_opt(&self.name).await.map_err(|error| self.error("read", error))?;
        self.found = found.map(Found::of).transpose()?;
        self.is_read = true;
        Ok(())
    }

    /// Notes the owners for the next [`Self::save`] that creates the ConfigMap, and for [`Self::adopt`].
    pub(crate) fn set_owners(&mut self, context: &RolloutContext<'_>, desired: Option<&Desired>) {
        let plan = context.plan;
        self.owners = vec![json!({ "apiVersion": API_VERSION, "kind": KIND, "name": plan.node.name, "uid": plan.uid })];
        if let Some(Desired { uid, .. }) = desired {
            self.owners
                .push(json!({ "apiVersion": "v1", "kind": "ConfigMap", "name": context.config_map.name, "uid": uid }));
        }
    }

    /// Fails if the ConfigMap has changed since it was read.
    pub(crate) async fn save(
        &mut self,
        context: &RolloutContext<'_>,
        state: Option<&State>,
        files: NewFiles<'_>,
    ) -> Result<(), RolloutError> {
        let _permit = context.config_maps.permit().await;
        let mut body = match files {
            NewFiles::Unchanged => json!({}),
            NewFiles::OfUser(content) => self.replacement(&read_files(context, content).await?),
            NewFiles::OfKey { files, .. } | NewFiles::These(files) => self.replacement(&files),
        };
        body["metadata"] = json!({
            "name": self.name,
            "labels": { labels::NAME: context.plan.node.name },
            "annotations": { COPY_OF: context.config_map.name },
        });
        if let Some(state) = state {
            body["metadata"]["annotations"][STATE] = json!(state).to_string().into();
        }
        let saved = self.write(context, body).await.map_err(|error| self.error("written", error))?;
        self.found = Some(Found::of(saved)?);
        Ok(())
    }

    /// Corrects the owners, as after an upgrade or after one of them was created again.
    pub(crate) async fn adopt(&mut self, context: &RolloutContext<'_>) -> Result<(), RolloutError> {
        let Some(found) = &self.found else { return Ok(()) };
        let has_all = self.owners.iter().all(|owner| found.owner_uids.iter().any(|uid| owner["uid"] == *uid));
        if has_all || self.has_fixed_owners {
            return Ok(());
        }
        let _permit = context.config_maps.permit().await;
        match self.write(context, json!({ "metadata": { "ownerReferences": self.owners } })).await {
            Ok(saved) => self.found = Some(Found::of(saved)?),
            // With the admission plugin OwnerReferencesPermissionEnforcement, this takes the permission to delete.
            Err(kube::Error::Api(status)) if status.code == 403 => {
                tracing::warn!(target: log_target::FILES_ROLLOUT_OWNED, config_map = self.name, "it keeps its owners: {}", status.message);
                self.has_fixed_owners = true;
            }
            Err(error) => return Err(self.error("written", error)),
        }
        Ok(())
    }

    /// A merge patch that leaves only these files.
    fn replacement(&self, files: &Files) -> Value {
        let present = self.found.iter().flat_map(|found| &found.file_names);
        let removed: BTreeMap<_, _> = present.map(|name| (name, Value::Null)).collect();
        let mut patch = json!({ "data": removed, "binaryData": removed });
        for (name, bytes) in files {
            match std::str::from_utf8(bytes) {
                Ok(text) if !text.contains('\0') => patch["data"][name] = text.into(),
                _ => patch["binaryData"][name] = json!(ByteString(bytes.to_vec())),
            }
        }
        patch
    }

    async fn write(&self, context: &RolloutContext<'_>, mut body: Value) -> kube::Result<ConfigMap> {
        let api = context.config_maps.api();
        let field_manager = Some(labels::OPERATOR.to_owned());
        let Some(resource_version) = self.resource_version() else {
            body["metadata"]["ownerReferences"] = json!(self.owners);
            let config_map = serde_json::from_value(body).map_err(kube::Error::SerdeError)?;
            return api.create(&PostParams { field_manager, ..PostParams::default() }, &config_map).await;
        };
        body["metadata"]["resourceVersion"] = resource_version.into();
        api.patch(&self.name, &PatchParams { field_manager, ..PatchParams::default() }, &Patch::Merge(body)).await
    }

    fn error(&self, done: &'static str, error: kube::Error) -> RolloutError {
        RolloutError::Owned { purpose: self.purpose, name: self.name.clone(), done, error: error.into() }
    }
}
