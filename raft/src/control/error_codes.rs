//! Maps errors of the control plane to those of the local API.

use weft_model::cause::{Advice, Cause};
use weft_model::error::{ApiError, ErrorCode};

use super::{
    BackupError, InitError, JoinError, LeaveError, ProposeError, RecoverError, RejoinError,
    TimedOut, UnlockError,
};

impl From<ProposeError> for ApiError {
    fn from(error: ProposeError) -> Self {
        let code = match error {
            ProposeError::Refused(refusal) => return refusal.into(),
            ProposeError::NotMember => return Self::not_member(),
            ProposeError::Locked => ErrorCode::Locked,
            ProposeError::NoLeader(_) => ErrorCode::NoLeader,
            ProposeError::TimedOut(_) => ErrorCode::TimedOut,
            ProposeError::TooLarge { .. } | ProposeError::Forbidden { .. } => ErrorCode::Invalid,
            ProposeError::Failed(_) | ProposeError::LeftBehind => ErrorCode::Failed,
        };
        Self::new(code, error.to_string())
    }
}

impl From<InitError> for ApiError {
    fn from(error: InitError) -> Self {
        let code = match error {
            InitError::Refused(refusal) => return refusal.into(),
            InitError::AlreadyMember { .. } => ErrorCode::AlreadyMember,
            _ => ErrorCode::Failed,
        };
        Self::new(code, error.to_string())
    }
}

impl From<RecoverError> for ApiError {
    fn from(error: RecoverError) -> Self {
        let code = match error {
            RecoverError::Refused(refusal) => return refusal.into(),
            RecoverError::Backup(error) => return error.into(),
            RecoverError::AlreadyMember { .. } => ErrorCode::AlreadyMember,
            RecoverError::NotMember => ErrorCode::NotMember,
            RecoverError::Locked => ErrorCode::Locked,
            RecoverError::Worker => ErrorCode::Invalid,
            RecoverError::Works(_) | RecoverError::Alive { .. } => ErrorCode::InUse,
            _ => ErrorCode::Failed,
        };
        Self::new(code, error.to_string())
    }
}

impl From<RejoinError> for ApiError {
    fn from(error: RejoinError) -> Self {
        let code = match error {
            RejoinError::Propose(error) => return error.into(),
            RejoinError::NotMember => return Self::not_member(),
            RejoinError::Worker | RejoinError::Whole | RejoinError::Alone => ErrorCode::Invalid,
            RejoinError::Disk(_) => ErrorCode::Failed,
            RejoinError::NoQuorum(_) => ErrorCode::NoLeader,
            RejoinError::Unfinished(_) => ErrorCode::TimedOut,
        };
        Self::new(code, error.to_string())
    }
}

impl From<BackupError> for ApiError {
    fn from(error: BackupError) -> Self {
        let code = match error {
            BackupError::NotMember => return Self::not_member(),
            BackupError::Unwritten(_) => ErrorCode::Failed,
            _ => ErrorCode::Invalid,
        };
        Self::new(code, error.to_string())
    }
}

impl From<JoinError> for ApiError {
    fn from(error: JoinError) -> Self {
        let code = match error {
            JoinError::Refused(refusal) => return refusal.into(),
            JoinError::AlreadyMember { .. } => ErrorCode::AlreadyMember,
            JoinError::OtherCluster { .. } | JoinError::WrongSecret | JoinError::NoRemote => {
                ErrorCode::Invalid
            }
            JoinError::NoLeader(_) => ErrorCode::NoLeader,
            JoinError::Unreachable { .. } => {
                let remedy = "check the address, and allow its port over UDP in all firewalls on the way (Swarm's TCP port is not enough). \
                              If all managers are behind NAT, run 'weft token worker --invite ADDRESS' on one, with this host's public address";
                let advice = Advice::new(Cause::ManagersUnreachable, error.to_string(), remedy);
                return Self::advised(ErrorCode::Failed, advice);
            }
            JoinError::NotInvited { .. } => {
                let remedy = "run 'weft token ROLE --invite ADDRESS' on a manager with this host's public address, \
                              and allow the port in this host's firewalls";
                let advice = Advice::new(Cause::ManagersUnreachable, error.to_string(), remedy);
                return Self::advised(ErrorCode::Failed, advice);
            }
            JoinError::EspPortClosed { port } => {
                let remedy = format!(
                    "allow or forward {port}/udp like the control port, or select another port with \
                     'weft encryption --port PORT' on a manager"
                );
                let advice = Advice::new(Cause::EspBlocked, error.to_string(), remedy);
                return Self::advised(ErrorCode::Failed, advice);
            }
            _ => ErrorCode::Failed,
        };
        Self::new(code, error.to_string())
    }
}

impl From<LeaveError> for ApiError {
    fn from(error: LeaveError) -> Self {
        let code = match error {
            LeaveError::NotMember => return Self::not_member(),
            LeaveError::Manager { .. } => ErrorCode::InUse,
            LeaveError::Locked => ErrorCode::Locked,
            LeaveError::Propose(ProposeError::NoLeader(_)) => ErrorCode::NoLeader,
            LeaveError::Propose(ProposeError::TimedOut(_)) => ErrorCode::TimedOut,
            _ => ErrorCode::Failed,
        };
        Self::new(code, error.to_string())
    }
}

impl From<UnlockError> for ApiError {
    fn from(error: UnlockError) -> Self {
        let code = match error {
            UnlockError::NotLocked => ErrorCode::Conflict,
            UnlockError::OtherCluster { .. } | UnlockError::WrongKey => ErrorCode::Invalid,
            UnlockError::Read(_) | UnlockError::Open(_) => ErrorCode::Failed,
        };
        Self::new(code, error.to_string())
    }
}

impl From<TimedOut> for ApiError {
    fn from(error: TimedOut) -> Self {
        Self::new(ErrorCode::TimedOut, error.to_string())
    }
}
