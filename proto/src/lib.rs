//! The messages that Muster's processes exchange, and their conversion to and from domain types.
//!
//! [`v1`] holds the generated wire types. They stop at [`convert`]: code outside the RPC edges uses
//! the domain types of [`muster_types`]. [`rejection`] and [`metadata`] hold what clients read from
//! a rejected call, [`join_token`] the string that lets a host into a cluster, and [`unlock_key`] the
//! string that unlocks a manager.

pub mod access_token;
pub mod backup;
mod base36;
pub mod convert;
pub mod digest;
pub mod join_token;
pub mod log_cursor;
pub mod metadata;
pub mod rejection;
pub mod rights;
mod stored_backup;
pub mod unlock_key;
pub mod usage;
pub mod volume_process;

pub mod v1 {
    //! The generated wire types of `proto/muster/v1/*.proto`.
    #![allow(missing_debug_implementations, unreachable_pub, clippy::all)]
    tonic::include_proto!("muster.v1");

    impl std::fmt::Debug for FileContent {
        fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            write!(out, "FileContent({} bytes)", self.bytes.len())
        }
    }

    impl std::fmt::Debug for StoreSecrets {
        fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            out.write_str("StoreSecrets(..)")
        }
    }

    impl std::fmt::Debug for GetUnlockKeyResponse {
        fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            out.write_str("GetUnlockKeyResponse(..)")
        }
    }

    impl std::fmt::Debug for UnlockRequest {
        fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            out.write_str("UnlockRequest(..)")
        }
    }

    impl std::fmt::Debug for LoginSecret {
        fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            out.write_str("LoginSecret(..)")
        }
    }
}

/// The value of every field `settings` on the wire.
///
/// Version 0.3 takes a client or a node that sends less for an older program, and withholds settings from it. This
/// version requires the value of every node, because that tells 0.3 from the versions before it.
pub const SETTINGS_GENERATION: u32 = 4;

impl v1::GetClusterResponse {
    /// Checks that the leader knows every setting of a spec. Clients call this before they send one.
    ///
    /// # Errors
    /// The leader is older than the previous release.
    pub fn check_leader_version(&self) -> Result<(), &'static str> {
        if self.settings < SETTINGS_GENERATION {
            return Err(
                "the cluster's leader runs a version of muster before 0.3, which would ignore newer settings; \
                 upgrade it to version 0.3 or newer",
            );
        }
        Ok(())
    }
}
