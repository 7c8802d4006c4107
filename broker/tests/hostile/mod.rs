//! Clients that break, stall and lie: each gets what it deserves, and the others notice nothing.

mod breaking;
mod crowding;
mod damaged;
mod lying;
mod stalling;
mod world;
