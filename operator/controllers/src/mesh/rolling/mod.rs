//! Changes a running mesh without losing what its daemons hold.
//!
//! Daemons keep messages, objects and values in memory, so stopping the wrong pod at the wrong time loses data or
//! splits the mesh. Kubernetes can't tell, because it sees only readiness. Before the operator stops a daemon, it
//! therefore surveys the mesh and asks the *gate* whether that is safe.
//!
//! | Term | Meaning |
//! | --- | --- |
//! | member | one ordinal of the StatefulSet, with or without a pod. `survey` defines its states |
//! | partition | the StatefulSet's ordinal below which Kubernetes updates no pod |
//! | keeper | one of the two daemons that store an object |
//! | source | a program that writes its values again after a loss. Only values without one are at risk |
//! | static peer | a daemon outside the StatefulSet, which the spec lists by address |
//!
//! With `spec.stopRegardless`, the user accepts a loss of data, so that a blocked restart or scale-down goes on.
//!
//! | Module | Question |
//! | --- | --- |
//! | `survey` | What state is the mesh in? |
//! | `value_gate`, `gate` | May these daemons be stopped now? |
//! | `removal` | Will the others stop missing these daemons? |
//! | `notes`, `loss` | What is the user told about a wait or a loss? |
//! | `growth`, `scale` | How does the mesh grow and shrink? |
//! | `restart` | Which pod is replaced next? |
//! | `upgrade` | Which mesh gets a new default image next? |
//! | `config_check` | Do the daemons run the configuration that was written for them? |

mod survey;
mod value_gate;
mod gate;
mod removal;
mod notes;
pub(crate) mod loss;
pub(crate) mod growth;
pub(crate) mod scale;
pub(crate) mod restart;
pub(crate) mod upgrade;
pub(crate) mod config_check;

#[cfg(test)]
mod testing;

pub(crate) use notes::Notes;
