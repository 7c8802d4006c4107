//! Meters for CPU time, memory, disk traffic and system calls.

mod cpu;
mod device;
mod disk;
mod memory;
mod syscalls;

pub(crate) use cpu::{Cpu, shard_cpu_ns};
pub(crate) use device::Device;
pub(crate) use disk::{Traffic, space_limit, used_bytes};
pub(crate) use memory::resident_bytes;
pub(crate) use syscalls::Syscalls;
