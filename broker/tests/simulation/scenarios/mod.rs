//! Scripted scenarios, one file for each area.

mod restarts;
