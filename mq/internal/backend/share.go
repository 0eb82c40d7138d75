package backend

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/share"
)

// ShareMembers is the group coordinator as share groups (KIP-932) see it.
type ShareMembers interface {
	// ShareHeartbeat calls done once, on any goroutine.
	ShareHeartbeat(group string, hb consumergroup.Heartbeat, done func(consumergroup.HeartbeatReply))
	// DescribeShare describes a group; GroupIDNotFound if there is no share group of this name.
	DescribeShare(group string) (consumergroup.Description, kerr.Code)
	// VacantShare is None for a share group without members, which it makes if create is set and the name is free.
	VacantShare(ctx context.Context, group string, create bool) kerr.Code
}

// ShareStates has the progress of share groups.
type ShareStates interface {
	// Serve takes another broker's call to a store on this one. It calls done once, on any goroutine.
	Serve(c *share.Call, done func(share.Response))
	// Call takes a call to its store, wherever that is, and tries again until ctx ends.
	Call(ctx context.Context, c *share.Call) share.Response
	// End asks a partition's leader for the high watermark; -1 if it does not answer.
	End(ctx context.Context, part share.Part) int64
	// AdmitSource returns None if a client may have a group consume a topic, whose records can then become dead letters.
	AdmitSource(ctx context.Context, group string, topic layout.ID, rights Rights) kerr.Code
	// Counts counts the unfinished records in the partitions that this broker serves to members of a group.
	Counts(group string) map[share.Part]share.Counts
}

// Queues hands the records of the partitions that the broker leads to the members of share groups, and keeps delayed messages.
type Queues interface {
	// Begin moves a session on and takes the request's acknowledgements. Without an error the caller ends the exchange.
	Begin(r *ShareRequest) (ShareExchange, kerr.Code)
	// Disconnected ends the sessions whose last request came over a connection.
	Disconnected(conn any)
	// CheckDelayed says why a batch may not be appended to delay.Topic by a client that may write to some topics; the zero value if it may.
	CheckDelayed(records []byte, rights Rights) AppendResult
}

// Rights authorizes the client of a request. The Need methods log a denial and return its error code.
type Rights interface {
	NeedRead(topic layout.ID) kerr.Code
	NeedWrite(topic string) kerr.Code
	// CanWrite is NeedWrite without the log line, for callers that have another way to admit the client.
	CanWrite(topic string) bool
}

// The session epochs with a meaning of their own.
const (
	ShareOpen  = 0
	ShareClose = -1
)

// ShareRequest is a ShareFetch or a ShareAcknowledge.
type ShareRequest struct {
	Group, Member string
	Epoch         int32
	Conn          any
	// Parts join the session if Adds is set; Forgotten leave it.
	Parts     []ShareAcks
	Adds      bool
	Forgotten []share.Part
	Renews    bool
	// Records is how many to fetch, perhaps none. They are listed in ranges of about Batch.
	Records, Batch int
	Strict         bool
	// Rights are checked for each partition, because a session remembers topics that the request does not name.
	Rights Rights
	// Waiter is woken when the exchange may get further.
	Waiter *Waiter
	// Ended is nil, or an exchange whose answer has been sent. Begin may reuse its memory.
	Ended ShareExchange
}

// ShareAcks is a partition that a request names.
type ShareAcks struct {
	share.Part
	Acks []share.Ack
}

// ShareExchange is a request on its way to its answer. One goroutine calls it at a time.
type ShareExchange interface {
	// Fetch locks records of about so many bytes, and returns how many they have. The answer is due if there are records or errors, and unsure while some
	// partitions have not said whether they have records.
	Fetch(bytesMax int) (bytes int, due, unsure bool)
	// Settled ends the fetching, and says whether all acknowledgements are saved or have failed.
	Settled() bool
	// End returns the answer, by topic, and for how many milliseconds locks last.
	End() ([]ShareResult, int32)
}

// ShareResult is the answer for one partition.
type ShareResult struct {
	share.Part
	Code, AckCode kerr.Code
	AckMessage    string
	Records       []byte
	Acquired      []kmsg.ShareFetchResponseTopicPartitionAcquiredRecord
}
