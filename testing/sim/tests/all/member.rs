//! A single member.

mod crash_points;
mod full_disk;
mod moved;
mod probe;
mod swarm;
mod time;
