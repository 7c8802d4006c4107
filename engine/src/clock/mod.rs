//! Decides by which time data expires, in the library and in a broker alike.
//!
//! Distrust of the host's clock only delays deletion. Whatever is shown or stamped has the host's time.
//!
//! | File | Job |
//! |---|---|
//! | `belief` | The rule for one host: which of its clock's times are trusted. |
//! | `guard` | Feeds that rule with readings and with a broker's second opinion, and sets a `Clock`. |

mod belief;
mod guard;

pub use belief::Belief;
pub use guard::{ClockDoubt, ClockGuard, SecondOpinion};
