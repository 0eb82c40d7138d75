package backend

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/acl"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/quota"
	"github.com/vivarium-go/vivarium/mq/internal/wire"
)

// Admin changes the cluster. Calls end with their context.
type Admin interface {
	// Controls says whether this broker is the controller; if not, Forward takes requests to the one that is.
	Controls() bool
	Forward(ctx context.Context, req kmsg.Request) (kmsg.Response, error)
	Topics
	// ProducerID returns an id never given out before.
	ProducerID(ctx context.Context) (int64, error)
	// ElectLeader elects a partition's leader: the preferred one, or if unclean any replica that is alive, where there is none.
	ElectLeader(ctx context.Context, topic string, partition int32, unclean bool) Outcome
	// ControlledShutdown moves leadership off a broker; it returns how many partitions it still leads.
	ControlledShutdown(ctx context.Context, broker int32, incarnation int64) (remaining int, code kerr.Code)
}

// Topics changes topics. All but AlterConfig are for the controller only.
type Topics interface {
	CreateTopic(ctx context.Context, t NewTopic) Outcome
	CreatePartitions(ctx context.Context, topic string, total int, assignment [][]int32, validateOnly bool) Outcome
	// DeleteTopic deletes the topic of this name and id; a zero id: whatever topic has the name.
	DeleteTopic(ctx context.Context, topic string, id layout.ID) Outcome
	// AlterConfig replaces (replace) or changes the configuration of a topic, of a group, of this broker or of all; a nil value removes one.
	AlterConfig(ctx context.Context, of Resource, changes map[string]*string, replace, validateOnly bool) Outcome
	// AutoCreate creates a topic because a client asked about it, if the broker is configured to. It does not wait.
	AutoCreate(topic string) bool
}

// Placement is where replicas are: on which brokers, and in which directories of this one.
type Placement interface {
	// Reassign has the controller move a partition to these brokers; nil cancels. keepFactor refuses another number of them than it has.
	Reassign(ctx context.Context, topic string, partition int32, replicas []int32, keepFactor bool) Outcome
}

// Dirs describes and rearranges this broker's data directories.
type Dirs interface {
	// MoveReplica begins to move this broker's replica to another of its data directories.
	MoveReplica(topic string, partition int32, dir string) kerr.Code
	// LogDirs describes the broker's data directories, with the partitions that are wanted.
	LogDirs(wanted func(topic string, partition int32) bool) []kmsg.DescribeLogDirsResponseDir
}

// Security changes ACLs, users and quotas. A call returns when this broker's image shows the change.
type Security interface {
	// UpdateACLs replaces the entries of a resource by what change makes of them. change may be called again, with newer ones.
	UpdateACLs(ctx context.Context, r acl.Resource, change func([]acl.Entry) []acl.Entry) Outcome
	// UpdateClientConfig has change alter the configuration of an entity, likewise; nothing is written if it returns a refusal.
	UpdateClientConfig(ctx context.Context, e quota.Entity, change func(config map[string]string) Outcome) Outcome
}

// Outcome is what became of a change of the cluster.
type Outcome struct {
	Code kerr.Code
	Text string
	// ID and Replicas describe a topic created.
	ID       layout.ID
	Replicas [][]int32
}

// NewTopic is a topic to create.
type NewTopic struct {
	Name         string
	Partitions   int32 // -1: the broker's default
	Replicas     int16 // -1: the broker's default
	Assignment   [][]int32
	Config       map[string]string
	ValidateOnly bool
}

// ErrControls is returned by Admin.Forward when this broker has become the controller.
var ErrControls = errors.New("this broker is the controller")

// ErrAnswerLost is returned by Admin.Forward when the controller may have done what it was asked.
var ErrAnswerLost = errors.New("the controller's answer was lost")

// OnBehalf is a client's request that a broker forwards to the controller.
type OnBehalf struct {
	kmsg.Request
	Client acl.Client
}

// Seal puts a request for the controller into an Envelope, with the principal and the host of the client as text. They are empty if the request is not
// OnBehalf of one, but the broker's own.
func Seal(req kmsg.Request) kmsg.Request {
	from, _ := req.(OnBehalf)
	const sizeBytes = 4
	return &kmsg.EnvelopeRequest{
		RequestData:      kmsg.NewRequestFormatter().AppendRequest(nil, req, 0)[sizeBytes:],
		RequestPrincipal: []byte(from.Client.Principal), ClientHostAddress: []byte(from.Client.Host),
	}
}

// Unseal returns the answer to req that an Envelope's holds, without a header.
func Unseal(req kmsg.Request, sealed kmsg.Response) (kmsg.Response, error) {
	envelope, resp := sealed.(*kmsg.EnvelopeResponse), req.ResponseKind()
	if envelope.ErrorCode != 0 {
		return nil, fmt.Errorf("the controller does not take this broker's word: %v", kerr.Code(envelope.ErrorCode))
	}
	resp.SetVersion(req.GetVersion())
	if err := wire.Decode(resp, envelope.ResponseData); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrAnswerLost, err)
	}
	return resp, nil
}
