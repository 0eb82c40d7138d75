package backuphost

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backupwire"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicahost"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/zk"
)

// A backup must show all logs as of one moment. The client leads every broker through these steps:
//
//  1. Begin pins the logs that the broker leads: retention and compaction keep their segments.
//  2. Hold makes new appends wait, for backupwire.Lease at most.
//  3. Snapshot, on one broker, fixes the state of the znodes (znodes.go).
//  4. Cut notes the end offsets of the logs, which are called the cut, and lets appends go on.
//  5. Znodes, Producers and Batches read the backup's contents.
//
// A broker without a ZooKeeper server in its process needs a further step before Hold: Copy, in which it reads the
// znodes as a client.

const (
	// readBytes is how much of a log one response has, unless a batch is larger.
	readBytes = 1 << 20
	// checkPeriod is how often the limits of a backup are checked.
	checkPeriod = 250 * time.Millisecond
	// commitPause is how often a cut looks whether its ends are committed.
	commitPause = 5 * time.Millisecond
)

// View is the part of zksession.View that a backup reads.
type View interface {
	Image() *metadata.Image
	Session() *zksession.Session
}

// Replicas is the part of replicahost.Host that a backup uses.
type Replicas interface {
	All() []*replicahost.Replica
	HoldAppends(lease time.Duration) (release func() bool)
}

// backup implements backend.Backup: it is this broker's part in one attempt of a backup. Package backupwire has the
// steps.
type backup struct {
	cfg        *brokercfg.Config
	view       View
	replicas   Replicas
	ctx        context.Context // ends with the connection, or when the backup exceeds its limits
	cancel     context.CancelFunc
	privileged bool
	wg         sync.WaitGroup // the copier and the writer of the znodes

	// lock is held while a request is served or the limits are checked, and guards the rest.
	lock chan struct{}
	// nextStep is the earliest step that may still come. The steps Begin to Cut are numbered in their order. Each comes
	// at most once, and the client may skip all but Begin.
	nextStep      backupwire.Op
	limits        backupwire.Args // the request of Begin
	began         time.Time
	logs          map[backupwire.Part]*pinnedLog
	resumeAppends func() bool  // returns false if the lease has run out; nil before the step Hold
	treeCopy      *znodeCopy   // nil before the step Copy
	znodes        *znodeStream // nil before the step Snapshot, and once it is closed
	ended         error        // why the backup has ended; all further requests get this error
}

// pinnedLog is a partition that the broker leads.
type pinnedLog struct {
	backupwire.Log
	replica  *replicahost.Replica // nil, like pin, if the replica did not lead
	pin      *partition.Pin
	unpinned bool // the pin is released
}

// finalError is an error that another attempt would get too, so the client gives up.
type finalError struct {
	code kerr.Code
	error
}

// New returns the backup of one connection, whose context is ctx. A privileged client may read all znodes.
func New(ctx context.Context, cfg *brokercfg.Config, view View, replicas Replicas, privileged bool) backend.Backup {
	ctx, cancel := context.WithCancel(ctx)
	return &backup{
		cfg: cfg, view: view, replicas: replicas, ctx: ctx, cancel: cancel, privileged: privileged,
		lock: make(chan struct{}, 1), logs: map[backupwire.Part]*pinnedLog{},
	}
}

// Run implements backend.Backup. It ends the backup when the connection closes or a limit is exceeded.
func (b *backup) Run() {
	defer b.wg.Wait()
	for retry.Sleep(b.ctx, checkPeriod) == nil {
		if b.endIfOverLimit() {
			return
		}
	}

	b.lock <- struct{}{}
	b.end(kerr.ErrClosed)
	<-b.lock
}

func (b *backup) endIfOverLimit() (ended bool) {
	b.lock <- struct{}{}
	defer func() { <-b.lock }()
	err := b.checkLimits()
	if err == nil {
		return false
	}
	b.cfg.Logger.Warn("a backup is aborted", "err", err,
		"cure", "raise the limit or free the disk that the error names, and start the backup again")
	b.end(finalError{kerr.PolicyViolation, err})
	return true
}

// end frees the appends, the logs and the snapshot of the znodes.
func (b *backup) end(why error) {
	b.cancel()
	b.ended = why
	if b.resumeAppends != nil {
		b.resumeAppends()
	}
	for _, l := range b.logs {
		l.unpin()
	}
	clear(b.logs)
	b.treeCopy = nil
}

func (l *pinnedLog) unpin() {
	l.unpinned = true
	if l.pin != nil {
		l.pin.Release()
	}
}

// checkLimits returns why the backup cannot go on, or nil. The time counts even if no log is pinned, since a client
// that hangs would keep the snapshot of the znodes, and its place among the backups that a broker serves.
func (b *backup) checkLimits() error {
	if b.nextStep > backupwire.Begin && time.Since(b.began).Milliseconds() > b.limits.KeepMillis {
		return fmt.Errorf("it has taken longer than the %v for which segments are kept (KeepMax, --keep-ms)", time.Duration(b.limits.KeepMillis)*time.Millisecond)
	}
	kept := int64(0)
	for _, l := range b.logs {
		if l.unpinned || l.pin == nil {
			continue
		}
		n := l.pin.Kept()
		kept += n
		switch {
		case kept > b.limits.KeepBytes:
			return fmt.Errorf("it keeps more than %d bytes from retention and compaction (KeepBytesMax, --keep-bytes)", b.limits.KeepBytes)
		case n > 0 && l.replica.Dir().Full():
			return fmt.Errorf("it keeps segments from retention, and the disk of %s is full", l.replica.Dir().Label())
		}
	}
	return nil
}

// Serve implements backend.Backup.
func (b *backup) Serve(dst []byte, req *backupwire.Args) []byte {
	b.lock <- struct{}{}
	defer func() { <-b.lock }()
	out, err := b.serve(new(backupwire.Response).AppendTo(dst), req) // the body follows the header of a success
	if err == nil {
		return out
	}
	resp := backupwire.Response{Code: kerr.BrokerNotAvailable, Body: []byte(err.Error())}
	if refusal, ok := errors.AsType[finalError](err); ok {
		resp.Code = refusal.code
	}
	return resp.AppendTo(dst)
}

// serve checks that a step comes in order, performs it, and appends the body of its response.
func (b *backup) serve(dst []byte, req *backupwire.Args) ([]byte, error) {
	if b.ended != nil {
		return nil, b.ended
	}
	comesOnce := req.Op <= backupwire.Cut // Copy and the reads have higher numbers, and may be repeated
	tooLate := comesOnce && req.Op < b.nextStep
	notBegun := req.Op != backupwire.Begin && b.nextStep == backupwire.Begin
	if tooLate || notBegun {
		return nil, fmt.Errorf("step %d of a backup is out of order", req.Op)
	}
	if req.Op == backupwire.Copy { // the client polls with it, so it does not advance nextStep
		return b.awaitCopy(dst)
	}

	if comesOnce {
		b.nextStep = req.Op + 1
	} else { // after a read, only reads may come
		b.nextStep = backupwire.Cut + 1
	}
	switch req.Op {
	case backupwire.Begin:
		return b.begin(dst, req)
	case backupwire.Hold:
		b.resumeAppends = b.replicas.HoldAppends(backupwire.Lease)
		if b.resumeAppends == nil {
			return nil, errors.New("another backup is taking its cut")
		}
		b.pinLeaders() // leaders may have moved since Begin
		b.addUnserved()
		return dst, nil
	case backupwire.Snapshot:
		return b.snapshot(dst)
	case backupwire.Cut:
		return b.cut(dst)
	case backupwire.Znodes:
		return b.readZnodes(dst)
	}

	// The remaining steps read one partition.
	l := b.logs[req.Part]
	switch {
	case l == nil || l.Problem != "":
		return nil, fmt.Errorf("partition %d of topic %v is not in the cut", req.Part.Index, req.Part.Topic)
	case req.Op == backupwire.Producers:
		return append(dst, l.pin.Producers...), nil
	case req.Op == backupwire.Batches && !l.unpinned:
		return l.read(dst, req.From)
	}
	return nil, fmt.Errorf("step %d of a backup is unknown, or out of order", req.Op)
}

func appendJSON[T any](dst []byte, value T) ([]byte, error) {
	body, err := json.Marshal(value)
	return append(dst, body...), err
}

func (b *backup) begin(dst []byte, req *backupwire.Args) ([]byte, error) {
	b.limits = *req
	b.began = time.Now()
	if s := b.view.Session(); s == nil || s.ZK.State() != zk.StateConnected {
		return nil, errors.New("it has no connection to the ensemble")
	}
	b.pinLeaders()
	begun := b.addUnserved()
	begun.Copies = b.cfg.BackUpZnodes == nil // no ZooKeeper server runs in this process
	return appendJSON(dst, begun)
}

// pinLeaders pins the logs that the broker has begun to lead since the last call.
func (b *backup) pinLeaders() {
	for _, p := range b.replicas.All() {
		part := backupwire.Part(p.Key())
		pinned := b.logs[part] != nil && b.logs[part].pin != nil
		if epoch, _, leads := p.Leadership(); leads && !pinned {
			pin := p.Log().Pin()
			b.logs[part] = &pinnedLog{Part: part, Epoch: epoch, Start: pin.Start, HasProducers: len(pin.Producers) > 0, replica: p, pin: pin}
		}
	}
}

// addUnserved finds the partitions that this broker should lead but has not pinned. It adds them to b.logs with a
// Problem, because the client would take an unlisted partition for empty.
//
// The same walk yields the response to Begin, by which the client avoids a cut that must fail: the brokers that lead,
// and a partition that no leader serves, if any.
func (b *backup) addUnserved() (seen backupwire.Begun) {
	img := b.view.Image()
	for _, t := range img.Topics.All() {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			part := backupwire.Part{Topic: t.ID, Index: int32(i)}
			leader := img.Leader(p)
			if p.HasState() && p.State.Leader == b.cfg.BrokerID && b.logs[part] == nil {
				b.logs[part] = &pinnedLog{Part: part, Problem: "its leader does not serve it"}
				leader = zklayout.NoLeader
			}
			if leader == zklayout.NoLeader && p.HasState() {
				seen.Missing = fmt.Sprintf("%s-%d", t.Name, i)
			} else if leader != zklayout.NoLeader && !slices.Contains(seen.Leaders, leader) {
				seen.Leaders = append(seen.Leaders, leader)
			}
		}
	}
	return seen
}

// cut notes the ends of the logs, lets appends go on, and waits until those ends are committed.
func (b *backup) cut(dst []byte) ([]byte, error) {
	var waiting []*pinnedLog
	for _, l := range b.logs {
		if l.pin != nil {
			l.End = l.replica.Log().LEO()
			waiting = append(waiting, l)
		}
	}
	if b.resumeAppends == nil || !b.resumeAppends() {
		return nil, fmt.Errorf("the brokers did not all respond within the %v for which appends are held", backupwire.Lease)
	}

	ctx, cancel := context.WithTimeout(b.ctx, backupwire.CommitWait)
	defer cancel()
	waiting = checkCommits(waiting)
	for len(waiting) > 0 && retry.Sleep(ctx, commitPause) == nil {
		waiting = checkCommits(waiting)
	}
	for _, l := range waiting {
		l.Problem = "its last records are not replicated: too few replicas are in sync"
	}

	logs := make([]backupwire.Log, 0, len(b.logs))
	for _, l := range b.logs {
		logs = append(logs, l.Log)
		if l.Problem != "" || l.Start == l.End { // no batches will be read
			l.unpin()
		}
	}
	return appendJSON(dst, logs)
}

// checkCommits gives each log whose leader has changed a Problem. Of the other logs, it returns those whose ends are
// not committed yet.
func checkCommits(logs []*pinnedLog) []*pinnedLog {
	uncommitted := logs[:0]
	for _, l := range logs {
		epoch, highWatermark, leads := l.replica.Leadership()
		if !leads || epoch != l.Epoch {
			l.Problem = "its leader has changed"
		}
		if l.Problem == "" && highWatermark < l.End && l.Start != l.End {
			uncommitted = append(uncommitted, l)
		}
	}
	return uncommitted
}

// read appends batches, and releases the pin after the last.
func (l *pinnedLog) read(dst []byte, from int64) ([]byte, error) {
	out, err := l.pin.Read(slices.Grow(dst, readBytes), from, readBytes, l.End)
	if err != nil {
		l.replica.StateLog().Unreadable(err) // begins a repair if the files are damaged
		return nil, err
	}
	if len(out) > len(dst) && batch.End(out[len(dst):]) >= l.End {
		l.unpin()
	}
	return out, nil
}
