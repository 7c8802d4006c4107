//! Recovery: whatever a power cut, a kill or a rotten sector leaves, what was acknowledged is there
//! at its offset, or opening refuses and says where the damage is.

mod copies;
mod crash;
mod damage;
mod flips;
mod oversized;
mod points;
mod real;
mod regrouping;
mod removed;
mod repair;
mod replicas;
mod torn;
pub(crate) mod world;
