// Package backupwire is the request by which a backup takes one consistent cut of a cluster and reads it. Package
// backup sends it, and package backuphost serves it. The broker keeps a backup's state with its connection, and drops
// it when that ends.
//
// A cut is an end offset for every log, together with one state of the znodes. To pin data is to keep it from being
// deleted until the backup has read it.
//
//  1. Begin, to every broker: pin the logs that you lead. If the broker of step 3 has no ZooKeeper server in its
//     process, then Copy, to that one: walk the znodes, and watch them (package zkmirror).
//  2. Hold, to every leader: make new appends wait. A lease ends that by itself.
//  3. Snapshot, to one broker: sync with the ensemble, and pin its znodes.
//  4. Cut, to every leader: note the ends of the logs, let appends go on, and respond when those ends are committed.
//  5. Znodes, Producers and Batches read what is pinned.
//
// Each step begins when the one before it has ended everywhere. The backup accepts the cut only if no lease has run
// out, and if the pinned znodes name, for each partition, the broker and the leader epoch that have lasted from Hold to
// Cut.
//
// # Why the cut is consistent
//
// Let S be the moment of the snapshot. Every append that was complete before S is in the cut, because the ends are
// noted after S, at the only leader. Every append in the cut began before S, because its broker admitted none from
// before S until it had noted the ends. So if a write in the backup depends on another one, that was complete before S,
// and is in the backup too. That covers a commit and the transaction's records, a position and the record before it, a
// finished message and its dead letter, and a znode and a record in either order. The log starts are noted before S, so
// the reason for every deletion is in the cut as well.
//
// The cut is thus a state in which a power failure could have left the cluster, and the restored brokers recover as
// they would from that: coordinators write the markers that are missing, and delayed messages are sent again without
// duplicates.
package backupwire

import (
	"encoding/binary"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

const (
	// Key is the request's API key, far above Kafka's.
	Key = 22_001
	// Software is the name, in ApiVersions, of the clients to which brokers list Key.
	Software = "vivarium-backup"
	// Lease is how long a broker holds appends at most.
	Lease = 750 * time.Millisecond
	// CommitWait is how long a broker waits for the ends of a cut to be committed.
	CommitWait = 5 * time.Second
)

// Op is what a request asks for. The numbers are part of the wire format.
type Op uint8

// The operations, with the body of their responses.
const (
	Begin     Op = iota // Begun, as JSON
	Hold                // nothing
	Snapshot            // a backupfile.Header, as JSON
	Cut                 // a list of Log, as JSON
	Znodes              // the payload of the next frame of znodes; nothing after the last
	Producers           // a partition's producer state below its log start
	Batches             // whole batches of a partition from an offset on
	Copy                // whether the copy is complete, as JSON; until then the request is repeated
)

// Part names a partition.
type Part struct {
	Topic zklayout.ID `json:"topic"`
	Index int32       `json:"index"`
}

// Begun is what a broker knows of the cluster when a backup begins. It lets the backup avoid holding appends for a cut
// that is certain to fail.
type Begun struct {
	Leaders []int32 `json:"leaders"`          // the brokers that lead any partition
	Missing string  `json:"missing"`          // a partition that has no leader that serves, if there is one
	Copies  bool    `json:"copies,omitempty"` // the broker wants Copy before Snapshot
}

// Log is a partition in a cut.
type Log struct {
	Part
	Epoch        int32  `json:"epoch"`
	Start        int64  `json:"start"`
	End          int64  `json:"end"`
	HasProducers bool   `json:"producers,omitempty"`
	Problem      string `json:"problem,omitempty"` // why the log cannot be used
}

// Args are the fields of a request, which are encoded in this order and in big endian.
type Args struct {
	Op Op
	// For Begin: how long the pins may last, and how many bytes they may keep from retention and compaction.
	KeepMillis, KeepBytes int64
	// The partition of Producers and Batches, and the offset of Batches.
	Part Part
	From int64
}

// message has the methods that Request and Response share as messages of kmsg. There is one version.
type message struct{}

var _ wire.SelfChecker = message{}

func (message) Key() int16        { return Key }
func (message) MaxVersion() int16 { return 0 }
func (message) GetVersion() int16 { return 0 }
func (message) SetVersion(int16)  {}
func (message) IsFlexible() bool  { return false }

// ChecksItself tells package wire that ReadFrom is safe for any bytes, and allocates nothing.
func (message) ChecksItself() {}

// Request is a kmsg.Request.
type Request struct {
	message
	Args
}

// ResponseKind implements kmsg.Request.
func (*Request) ResponseKind() kmsg.Response { return new(Response) }

// AppendTo implements kmsg.Request.
func (r *Request) AppendTo(b []byte) []byte {
	b, _ = binary.Append(b, binary.BigEndian, &r.Args) // Args has a fixed size
	return b
}

// ReadFrom implements kmsg.Request.
func (r *Request) ReadFrom(b []byte) error {
	_, err := binary.Decode(b, binary.BigEndian, &r.Args)
	return err
}

// Response is a kmsg.Response. With a Code, Body is the reason. ClusterAuthorizationFailed and PolicyViolation end a
// backup; after any other code it may begin again.
type Response struct {
	message
	Code kerr.Code
	Body []byte
}

// RequestKind implements kmsg.Response.
func (*Response) RequestKind() kmsg.Request { return new(Request) }

// AppendTo implements kmsg.Response.
func (r *Response) AppendTo(b []byte) []byte {
	return append(binary.BigEndian.AppendUint16(b, uint16(r.Code)), r.Body...)
}

// ReadFrom implements kmsg.Response. The response aliases b.
func (r *Response) ReadFrom(b []byte) error {
	if len(b) < 2 {
		return errors.New("cut: a response without a code")
	}
	r.Code = kerr.Code(binary.BigEndian.Uint16(b))
	r.Body = b[2:]
	return nil
}
