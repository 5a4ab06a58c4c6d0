//! Stubs for what the checked files import from the rest of the server: data that a hand-off only
//! carries, metrics, and the data directory. None of them decides who is woken.

#![allow(dead_code, reason = "most exist only so that the product's files compile")]

/// Replaces other crates.
pub(crate) mod crates {
    pub(crate) mod hyper {
        pub(crate) mod upgrade {
            pub(crate) struct Upgraded;
        }
    }

    pub(crate) mod hyper_util {
        pub(crate) mod rt {
            pub(crate) struct TokioIo<T>(T);
        }
    }

    pub(crate) mod quorate_auth {
        pub(crate) struct Identities;

        impl Identities {
            pub(crate) fn follow(&self, _: &quorate_store::Auth) {}
        }
    }

    pub(crate) mod quorate_driver {
        use std::sync::mpsc::Receiver;

        use super::quorate_member::{LiveValue, StateMachine};

        pub(crate) struct Finished;
        pub(crate) struct NetworkInput;
        pub(crate) struct Peer;
        pub(crate) struct Purpose;

        pub(crate) struct Relocation {
            pub(crate) locations: Receiver<()>,
        }

        impl Relocation {
            pub(crate) fn begin(_: &mut StateMachine, _: Vec<(LiveValue, ())>) -> (Self, ()) {
                unreachable!("no check relocates a value")
            }

            pub(crate) fn finish(self, _: &mut StateMachine, (): ()) {}
        }
    }

    pub(crate) mod quorate_member {
        use bytes::Bytes;
        use quorate_store::Store;

        pub(crate) struct Persisted;

        pub(crate) enum Input {
            Peer { from: u64, frame: Bytes },
        }

        #[derive(Clone, Copy)]
        pub(crate) struct LiveValue;

        impl LiveValue {
            pub(crate) fn with(self, _: Bytes) {}
        }

        #[derive(Clone, Copy)]
        pub(crate) enum Quarantine {
            Differs { index: u64 },
            Lost { index: u64 },
            Rebuilt { until: u64 },
        }

        impl Quarantine {
            pub(crate) const UNKNOWN_INDEX: u64 = u64::MAX;
        }

        /// Only the store, without the state of Raft.
        #[derive(Default)]
        pub(crate) struct StateMachine(pub(crate) Store);

        impl StateMachine {
            pub(crate) fn store(&self) -> &Store {
                &self.0
            }

            pub(crate) fn holds(&self) -> impl Iterator<Item = ()> {
                std::iter::empty()
            }
        }
    }

    pub(crate) mod quorate_metrics {
        pub(crate) use crate::counter::Counter;
    }

    pub(crate) mod quorate_net {
        /// Calls never lack memory here. The pool has checks of its own.
        pub(crate) mod memory {
            use std::marker::PhantomData;
            use std::sync::Arc;

            pub(crate) use quorate_memory::{Purpose, Refusal};

            pub(crate) struct CallMemory<'a>(PhantomData<&'a Client>);
            #[derive(Clone)]
            pub(crate) struct Client;
            pub(crate) struct Reservation;

            impl Client {
                pub(crate) const fn member() -> Self {
                    Self
                }

                pub(crate) fn reservation(&self, _: Purpose) -> Reservation {
                    Reservation
                }
            }

            impl Reservation {
                pub(crate) fn try_resize(&mut self, _bytes: u64) -> Result<(), ()> {
                    Ok(())
                }
            }

            impl CallMemory<'_> {
                pub(crate) const fn for_member() -> Self {
                    Self(PhantomData)
                }

                pub(crate) fn client(&self) -> &Client {
                    &Client
                }

                pub(crate) fn keep(&self) -> Vec<Arc<Reservation>> {
                    Vec::new()
                }

                pub(crate) fn cover_loaded(&self, _bytes: u64) -> Result<(), Refusal> {
                    Ok(())
                }
            }
        }
    }

    pub(crate) mod quorate_stream {
        pub(crate) use crate::hubs::{Hubs, Mark};
    }
}

pub(crate) mod disk {
    pub(crate) use crate::segments::{Fetched, Reader, Segments};

    pub(crate) struct LogQueue;

    impl LogQueue {
        pub(crate) fn request(&self, (): ()) {}
    }

    /// Loads on the caller's thread, which holds no lock meanwhile.
    pub(crate) async fn spawn_load<T>(_: &str, _: usize, load: impl FnOnce() -> T) -> Option<T> {
        Some(load())
    }
}

pub(crate) mod error {
    pub(crate) const TIMED_OUT: Unavailable = Unavailable::TimedOut;

    #[derive(Debug, PartialEq)]
    pub(crate) enum Unavailable {
        Quarantined,
        ReplyDropped,
        Stopped,
        TimedOut,
        TooLarge,
        TooManyRequests,
    }
}

pub(crate) mod line {
    pub(crate) struct Line;

    impl Line {
        pub(crate) fn gap(_lines: u64) -> Vec<u8> {
            unreachable!("no line is lost")
        }
    }
}

pub(crate) mod long_reads {
    #[derive(Default)]
    pub(crate) struct LongReads;

    impl LongReads {
        pub(crate) fn count(&self) -> usize {
            0
        }
    }
}

pub(crate) mod trace {
    pub(crate) struct WriteTimes;
}

/// The real type has no effect at run time either.
pub(crate) mod unlocked {
    use std::task::Context;

    pub(crate) struct Unlocked;

    impl Unlocked {
        pub(crate) fn of<'a>(_: &'a mut Context<'_>) -> &'a mut Self {
            Box::leak(Box::new(Self))
        }
    }

    pub(crate) async fn unlocked<T>(work: impl FnOnce(&mut Unlocked) -> T) -> T {
        work(&mut Unlocked)
    }
}
