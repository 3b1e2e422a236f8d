//! The messages that Muster's programs exchange, and their conversion to and from domain types.
//!
//! [`v1`] holds the generated wire types. They stop at [`convert`]: code outside the RPC edges uses
//! the domain types of [`muster_types`]. [`refusal`] and [`metadata`] hold what programs read from
//! a refused call, [`join_token`] the text that lets a host into a cluster, and [`unlock_key`] the
//! text that unlocks a manager.

pub mod backup;
mod base36;
pub mod convert;
pub mod digest;
pub mod join_token;
pub mod log_cursor;
pub mod metadata;
pub mod refusal;
pub mod unlock_key;

#[expect(clippy::too_many_lines, reason = "generated")]
pub mod v1 {
    //! The generated wire types of `proto/muster/v1/*.proto`.
    #![allow(missing_debug_implementations, unreachable_pub, clippy::all)]
    tonic::include_proto!("muster.v1");

    impl std::fmt::Debug for FileContent {
        fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            write!(out, "FileContent({} bytes)", self.bytes.len())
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
