package mq

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/config/configkeys"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Errors of this package that no broker sends. Test with errors.Is.
var (
	// ErrClosed is returned by every call on a client, producer, consumer, broker or cluster that was closed.
	ErrClosed = kerr.ErrClosed
	// ErrUnknownOutcome means that a write was sent and no response came. The write may have taken effect, or may still
	// do so while the request is in transit. The error also wraps the cause.
	ErrUnknownOutcome = errors.New("outcome unknown: the request was sent and may have taken effect")
	// ErrDeliveryTimeout means that a record was not written within ProducerConfig.DeliveryTimeout. Unless the error
	// also wraps ErrUnknownOutcome, the record is not in the log.
	ErrDeliveryTimeout = errors.New("mq: delivery timeout")
	// ErrNotAssigned means that a call named a partition that the consumer does not have, or no longer has.
	ErrNotAssigned = errors.New("mq: partition is not assigned to this consumer")
	// ErrNoOffset means that a partition's offset is missing or out of range, and ConsumerConfig.AutoOffsetReset is
	// ResetNone.
	ErrNoOffset = errors.New("mq: no valid offset to start from")
	// ErrProtocol means that a peer sent bytes that the Kafka protocol does not allow. The connection is closed.
	ErrProtocol = transport.ErrProtocol
	// ErrVersion means that client and broker have no version of a request in common.
	ErrVersion = transport.ErrVersion
)

// Error is an error code of the Kafka protocol, as a broker sent it. The constants ErrXxx name them; compare with
// errors.Is:
//
//	if errors.Is(err, mq.ErrTopicAlreadyExists) { … }
//
// The zero Error means success and is never returned as an error.
type Error int16

// Error returns the protocol's name of the code, for example NOT_LEADER_OR_FOLLOWER.
func (e Error) Error() string { return kerr.Code(e).String() }

// Code returns the number on the wire.
func (e Error) Code() int16 { return int16(e) }

// Retriable reports whether the protocol calls the error retriable: the same request may succeed later without a
// change.
func (e Error) Retriable() bool { return kerr.Code(e).Retriable() }

// codeError returns nil for code 0 and an Error otherwise.
func codeError(code int16) error {
	if code == 0 {
		return nil
	}
	return Error(code)
}

// codeErrorWithText is codeError with the broker's error message added.
func codeErrorWithText(code int16, message *string) error {
	if code == 0 || deref(message) == "" {
		return codeError(code)
	}
	return fmt.Errorf("%w (%s)", Error(code), *message)
}

// unsupported returns an errors.ErrUnsupported that names a feature which the brokers lack.
func unsupported(what string) error {
	return fmt.Errorf("these brokers have no means for %s: %w", what, errors.ErrUnsupported)
}

// OpError adds the operation and its subject to an error. Err is the cause: an Error from a broker, a network error, a
// context's error, or one of this package's Err variables. errors.Is and errors.As unwrap it.
type OpError struct {
	Op      string // "create topic", "commit", …
	Subject string // what it was done to: "orders", "orders/3", "group billing"; may be empty
	Detail  string // the broker's message for its code; may be empty
	Err     error
}

// Error returns one line: operation, subject, reason.
func (e *OpError) Error() string {
	s := "mq: " + e.Op
	if e.Subject != "" {
		s += " " + e.Subject
	}
	s += ": " + e.Err.Error()
	if e.Detail != "" {
		s += " (" + e.Detail + ")"
	}
	return s
}

// Unwrap returns Err.
func (e *OpError) Unwrap() error { return e.Err }

// UnreadableError is what Consumer.Records yields, within an *OpError, for records that cannot be read: they are
// corrupt, have message format 0 or 1 from before Kafka 0.11, or exceed ConsumerConfig.BatchBytesMax. The consumer
// keeps retrying unless the program skips them:
//
//	if bad, ok := errors.AsType[*mq.UnreadableError](err); ok {
//		err = consumer.Seek(bad.TopicPartition, bad.Next)
//	}
type UnreadableError struct {
	TopicPartition
	Offset int64 // of the first record that cannot be read
	Next   int64 // the offset after the batch that holds it
	Err    error // why
}

// Error says why the records cannot be read; the *OpError around it says which ones.
func (e *UnreadableError) Error() string { return e.Err.Error() }

// Unwrap returns Err.
func (e *UnreadableError) Unwrap() error { return e.Err }

// ConfigError describes an error at one position of a properties file.
type ConfigError struct {
	File string // empty: the properties came from no file
	Line int    // from 1; 0: the file as a whole, or a key that is missing
	Key  string // as spelled in the file; empty: none
	Err  error
}

func (e *ConfigError) Error() string { return (*configkeys.Error)(e).Error() }

// Unwrap returns the underlying error.
func (e *ConfigError) Unwrap() error { return e.Err }

// configErrors joins the errors that f has recorded. It returns nil if there are none.
func configErrors(f *configkeys.File) error {
	all := make([]error, len(f.Errors))
	for i, e := range f.Errors {
		all[i] = (*ConfigError)(e)
	}
	return errors.Join(all...)
}

// unknownOutcomeError joins ErrUnknownOutcome with the reason.
type unknownOutcomeError struct{ cause error }

func (e *unknownOutcomeError) Error() string {
	return ErrUnknownOutcome.Error() + ": " + e.cause.Error()
}

func (e *unknownOutcomeError) Unwrap() []error { return []error{ErrUnknownOutcome, e.cause} }

// unknownOutcome wraps cause so that it is ErrUnknownOutcome too.
func unknownOutcome(cause error) error {
	if cause == nil || errors.Is(cause, ErrUnknownOutcome) {
		return cause
	}
	return &unknownOutcomeError{cause}
}

// oneLineError joins errors as errors.Join does, but on one line, for use within an OpError.
type oneLineError []error

func (e oneLineError) Error() string {
	var s strings.Builder
	for i, err := range e {
		if i > 0 {
			s.WriteString("; ")
		}
		s.WriteString(err.Error())
	}
	return s.String()
}

func (e oneLineError) Unwrap() []error { return e }

// oneLine joins errors; it returns nil if all are nil.
func oneLine(errs ...error) error {
	errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil })
	switch len(errs) {
	case 0:
		return nil
	case 1:
		return errs[0]
	}
	return oneLineError(errs)
}

// The error codes of the Kafka protocol, by the names of its error table (kafka.apache.org/protocol, "Error codes").
// Those a broker of this package never sends are here too, because the client also talks to Apache Kafka.
const (
	ErrUnknownServerError                     = Error(kerr.UnknownServerError)
	ErrOffsetOutOfRange                       = Error(kerr.OffsetOutOfRange)
	ErrCorruptMessage                         = Error(kerr.CorruptMessage)
	ErrUnknownTopicOrPartition                = Error(kerr.UnknownTopicOrPartition)
	ErrInvalidFetchSize                       = Error(kerr.InvalidFetchSize)
	ErrLeaderNotAvailable                     = Error(kerr.LeaderNotAvailable)
	ErrNotLeaderOrFollower                    = Error(kerr.NotLeaderOrFollower)
	ErrRequestTimedOut                        = Error(kerr.RequestTimedOut)
	ErrBrokerNotAvailable                     = Error(kerr.BrokerNotAvailable)
	ErrReplicaNotAvailable                    = Error(kerr.ReplicaNotAvailable)
	ErrMessageTooLarge                        = Error(kerr.MessageTooLarge)
	ErrStaleControllerEpoch                   = Error(kerr.StaleControllerEpoch)
	ErrOffsetMetadataTooLarge                 = Error(kerr.OffsetMetadataTooLarge)
	ErrNetworkException                       = Error(kerr.NetworkException)
	ErrCoordinatorLoadInProgress              = Error(kerr.CoordinatorLoadInProgress)
	ErrCoordinatorNotAvailable                = Error(kerr.CoordinatorNotAvailable)
	ErrNotCoordinator                         = Error(kerr.NotCoordinator)
	ErrInvalidTopicException                  = Error(kerr.InvalidTopicException)
	ErrRecordListTooLarge                     = Error(kerr.RecordListTooLarge)
	ErrNotEnoughReplicas                      = Error(kerr.NotEnoughReplicas)
	ErrNotEnoughReplicasAfterAppend           = Error(kerr.NotEnoughReplicasAfterAppend)
	ErrInvalidRequiredAcks                    = Error(kerr.InvalidRequiredAcks)
	ErrIllegalGeneration                      = Error(kerr.IllegalGeneration)
	ErrInconsistentGroupProtocol              = Error(kerr.InconsistentGroupProtocol)
	ErrInvalidGroupID                         = Error(kerr.InvalidGroupID)
	ErrUnknownMemberID                        = Error(kerr.UnknownMemberID)
	ErrInvalidSessionTimeout                  = Error(kerr.InvalidSessionTimeout)
	ErrRebalanceInProgress                    = Error(kerr.RebalanceInProgress)
	ErrInvalidCommitOffsetSize                = Error(kerr.InvalidCommitOffsetSize)
	ErrTopicAuthorizationFailed               = Error(kerr.TopicAuthorizationFailed)
	ErrGroupAuthorizationFailed               = Error(kerr.GroupAuthorizationFailed)
	ErrClusterAuthorizationFailed             = Error(kerr.ClusterAuthorizationFailed)
	ErrInvalidTimestamp                       = Error(kerr.InvalidTimestamp)
	ErrUnsupportedSASLMechanism               = Error(kerr.UnsupportedSASLMechanism)
	ErrIllegalSASLState                       = Error(kerr.IllegalSASLState)
	ErrUnsupportedVersion                     = Error(kerr.UnsupportedVersion)
	ErrTopicAlreadyExists                     = Error(kerr.TopicAlreadyExists)
	ErrInvalidPartitions                      = Error(kerr.InvalidPartitions)
	ErrInvalidReplicationFactor               = Error(kerr.InvalidReplicationFactor)
	ErrInvalidReplicaAssignment               = Error(kerr.InvalidReplicaAssignment)
	ErrInvalidConfig                          = Error(kerr.InvalidConfig)
	ErrNotController                          = Error(kerr.NotController)
	ErrInvalidRequest                         = Error(kerr.InvalidRequest)
	ErrUnsupportedForMessageFormat            = Error(kerr.UnsupportedForMessageFormat)
	ErrPolicyViolation                        = Error(kerr.PolicyViolation)
	ErrOutOfOrderSequenceNumber               = Error(kerr.OutOfOrderSequenceNumber)
	ErrDuplicateSequenceNumber                = Error(kerr.DuplicateSequenceNumber)
	ErrInvalidProducerEpoch                   = Error(kerr.InvalidProducerEpoch)
	ErrInvalidTxnState                        = Error(kerr.InvalidTxnState)
	ErrInvalidProducerIDMapping               = Error(kerr.InvalidProducerIDMapping)
	ErrInvalidTransactionTimeout              = Error(kerr.InvalidTransactionTimeout)
	ErrConcurrentTransactions                 = Error(kerr.ConcurrentTransactions)
	ErrTransactionCoordinatorFenced           = Error(kerr.TransactionCoordinatorFenced)
	ErrTransactionalIDAuthorizationFailed     = Error(kerr.TransactionalIDAuthorizationFailed)
	ErrSecurityDisabled                       = Error(kerr.SecurityDisabled)
	ErrOperationNotAttempted                  = Error(kerr.OperationNotAttempted)
	ErrKafkaStorageError                      = Error(kerr.KafkaStorageError)
	ErrLogDirNotFound                         = Error(kerr.LogDirNotFound)
	ErrSASLAuthenticationFailed               = Error(kerr.SASLAuthenticationFailed)
	ErrUnknownProducerID                      = Error(kerr.UnknownProducerID)
	ErrReassignmentInProgress                 = Error(kerr.ReassignmentInProgress)
	ErrDelegationTokenAuthDisabled            = Error(kerr.DelegationTokenAuthDisabled)
	ErrDelegationTokenNotFound                = Error(kerr.DelegationTokenNotFound)
	ErrDelegationTokenOwnerMismatch           = Error(kerr.DelegationTokenOwnerMismatch)
	ErrDelegationTokenRequestNotAllowed       = Error(kerr.DelegationTokenRequestNotAllowed)
	ErrDelegationTokenAuthorizationFailed     = Error(kerr.DelegationTokenAuthorizationFailed)
	ErrDelegationTokenExpired                 = Error(kerr.DelegationTokenExpired)
	ErrInvalidPrincipalType                   = Error(kerr.InvalidPrincipalType)
	ErrNonEmptyGroup                          = Error(kerr.NonEmptyGroup)
	ErrGroupIDNotFound                        = Error(kerr.GroupIDNotFound)
	ErrFetchSessionIDNotFound                 = Error(kerr.FetchSessionIDNotFound)
	ErrInvalidFetchSessionEpoch               = Error(kerr.InvalidFetchSessionEpoch)
	ErrListenerNotFound                       = Error(kerr.ListenerNotFound)
	ErrTopicDeletionDisabled                  = Error(kerr.TopicDeletionDisabled)
	ErrFencedLeaderEpoch                      = Error(kerr.FencedLeaderEpoch)
	ErrUnknownLeaderEpoch                     = Error(kerr.UnknownLeaderEpoch)
	ErrUnsupportedCompressionType             = Error(kerr.UnsupportedCompressionType)
	ErrStaleBrokerEpoch                       = Error(kerr.StaleBrokerEpoch)
	ErrOffsetNotAvailable                     = Error(kerr.OffsetNotAvailable)
	ErrMemberIDRequired                       = Error(kerr.MemberIDRequired)
	ErrPreferredLeaderNotAvailable            = Error(kerr.PreferredLeaderNotAvailable)
	ErrGroupMaxSizeReached                    = Error(kerr.GroupMaxSizeReached)
	ErrFencedInstanceID                       = Error(kerr.FencedInstanceID)
	ErrEligibleLeadersNotAvailable            = Error(kerr.EligibleLeadersNotAvailable)
	ErrElectionNotNeeded                      = Error(kerr.ElectionNotNeeded)
	ErrNoReassignmentInProgress               = Error(kerr.NoReassignmentInProgress)
	ErrGroupSubscribedToTopic                 = Error(kerr.GroupSubscribedToTopic)
	ErrInvalidRecord                          = Error(kerr.InvalidRecord)
	ErrUnstableOffsetCommit                   = Error(kerr.UnstableOffsetCommit)
	ErrThrottlingQuotaExceeded                = Error(kerr.ThrottlingQuotaExceeded)
	ErrProducerFenced                         = Error(kerr.ProducerFenced)
	ErrResourceNotFound                       = Error(kerr.ResourceNotFound)
	ErrDuplicateResource                      = Error(kerr.DuplicateResource)
	ErrUnacceptableCredential                 = Error(kerr.UnacceptableCredential)
	ErrInconsistentVoterSet                   = Error(kerr.InconsistentVoterSet)
	ErrInvalidUpdateVersion                   = Error(kerr.InvalidUpdateVersion)
	ErrFeatureUpdateFailed                    = Error(kerr.FeatureUpdateFailed)
	ErrPrincipalDeserializationFailure        = Error(kerr.PrincipalDeserializationFailure)
	ErrSnapshotNotFound                       = Error(kerr.SnapshotNotFound)
	ErrPositionOutOfRange                     = Error(kerr.PositionOutOfRange)
	ErrUnknownTopicID                         = Error(kerr.UnknownTopicID)
	ErrDuplicateBrokerRegistration            = Error(kerr.DuplicateBrokerRegistration)
	ErrBrokerIDNotRegistered                  = Error(kerr.BrokerIDNotRegistered)
	ErrInconsistentTopicID                    = Error(kerr.InconsistentTopicID)
	ErrInconsistentClusterID                  = Error(kerr.InconsistentClusterID)
	ErrTransactionalIDNotFound                = Error(kerr.TransactionalIDNotFound)
	ErrFetchSessionTopicIDError               = Error(kerr.FetchSessionTopicIDError)
	ErrIneligibleReplica                      = Error(kerr.IneligibleReplica)
	ErrNewLeaderElected                       = Error(kerr.NewLeaderElected)
	ErrOffsetMovedToTieredStorage             = Error(kerr.OffsetMovedToTieredStorage)
	ErrFencedMemberEpoch                      = Error(kerr.FencedMemberEpoch)
	ErrUnreleasedInstanceID                   = Error(kerr.UnreleasedInstanceID)
	ErrUnsupportedAssignor                    = Error(kerr.UnsupportedAssignor)
	ErrStaleMemberEpoch                       = Error(kerr.StaleMemberEpoch)
	ErrMismatchedEndpointType                 = Error(kerr.MismatchedEndpointType)
	ErrUnsupportedEndpointType                = Error(kerr.UnsupportedEndpointType)
	ErrUnknownControllerID                    = Error(kerr.UnknownControllerID)
	ErrUnknownSubscriptionID                  = Error(kerr.UnknownSubscriptionID)
	ErrTelemetryTooLarge                      = Error(kerr.TelemetryTooLarge)
	ErrInvalidRegistration                    = Error(kerr.InvalidRegistration)
	ErrTransactionAbortable                   = Error(kerr.TransactionAbortable)
	ErrInvalidRecordState                     = Error(kerr.InvalidRecordState)
	ErrShareSessionNotFound                   = Error(kerr.ShareSessionNotFound)
	ErrInvalidShareSessionEpoch               = Error(kerr.InvalidShareSessionEpoch)
	ErrFencedStateEpoch                       = Error(kerr.FencedStateEpoch)
	ErrInvalidVoterKey                        = Error(kerr.InvalidVoterKey)
	ErrDuplicateVoter                         = Error(kerr.DuplicateVoter)
	ErrVoterNotFound                          = Error(kerr.VoterNotFound)
	ErrInvalidRegularExpression               = Error(kerr.InvalidRegularExpression)
	ErrRebootstrapRequired                    = Error(kerr.RebootstrapRequired)
	ErrStreamsInvalidTopology                 = Error(kerr.StreamsInvalidTopology)
	ErrStreamsInvalidTopologyEpoch            = Error(kerr.StreamsInvalidTopologyEpoch)
	ErrStreamsTopologyFenced                  = Error(kerr.StreamsTopologyFenced)
	ErrShareSessionLimitReached               = Error(kerr.ShareSessionLimitReached)
	ErrGroupDeletionFailed                    = Error(kerr.GroupDeletionFailed)
	ErrStreamsTopologyDescriptionUpdateFailed = Error(kerr.StreamsTopologyDescriptionUpdateFailed)
	ErrControllerIDNotRegistered              = Error(kerr.ControllerIDNotRegistered)
)
