package broker

import (
	"context"
	"slices"
	"sync"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/mq/internal/api/backend"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/txn"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/replication/peer"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicahost"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicastate"
	"github.com/vivarium-go/vivarium/zk"
)

// txnCoordinator coordinates the transactions in those partitions of __transaction_state that this broker leads. It
// implements backend.Transactions.
type txnCoordinator struct {
	*parts
	shards   *coordinator.Coordinator[*txn.Transactions]
	markers  *peer.Sender[*markerRequest]
	confirms *peer.Sender[*confirmRequest]
	ending   sync.WaitGroup // goroutines that write markers
}

// txnShard has the transactions of one partition.
type txnShard = coordinator.Shard[*txn.Transactions]

func newTxnCoordinator(b *parts) *txnCoordinator {
	t := &txnCoordinator{parts: b}
	cfg := txn.Config{TimeoutMax: b.cfg.TxnTimeoutMax.Milliseconds(), Expiration: b.cfg.TxnIDExpiration.Milliseconds(), IDsMax: b.cfg.TransactionalIDsMax}
	t.shards = coordinator.New(coordinator.Config[*txn.Transactions]{
		New:        func() *txn.Transactions { return txn.New(cfg) },
		Effect:     func(s *txnShard, effect any) { t.end(s, effect.(txn.Markers)) },
		Replicated: true, // markers cannot be taken back
		Pace:       memnet.Pace(b.cfg.Network),
		Clock:      b.cfg.Clock,
		Logger:     b.cfg.Logger.With("topic", backend.TxnTopic),
	})
	t.markers = peer.NewSender(b.ctx, b.dialer, b.view.Image, sendMarkers)
	t.confirms = peer.NewSender(b.ctx, b.dialer, b.view.Image, sendConfirms)
	return t
}

// wait returns when no goroutine is left. The broker's context, the shards and the replicas have ended.
func (t *txnCoordinator) wait() {
	t.ending.Wait()
	t.markers.Close()
	t.confirms.Close()
}

// roleChanged is called with each role of a replica, in order. It never blocks.
func (t *txnCoordinator) roleChanged(p *replicahost.Replica, role replicastate.Role) {
	switch {
	case p.Topic() != backend.TxnTopic:
	case role.Kind == replicastate.Leader:
		t.shards.Lead(p.Key().Index, p.StateLog(), role.Epoch)
	default:
		t.shards.Resign(p.Key().Index)
	}
}

// TxnCoordinator implements backend.Transactions.
func (t *txnCoordinator) TxnCoordinator(ctx context.Context, id string) (int32, kerr.Code) {
	if !t.view.Image().Transactional() {
		return -1, kerr.CoordinatorNotAvailable
	}
	return t.coordinatorOf(ctx, id, backend.TxnTopic, t.cfg.TxnTopicNumPartitions, t.cfg.TxnTopicReplicationFactor)
}

// shard returns the shard of a transactional id, or the code that says why it is not here.
func (t *txnCoordinator) shard(id string) (*txnShard, kerr.Code) {
	index, ok := statePartition(t.view.Image(), backend.TxnTopic, id)
	if !ok {
		return nil, kerr.NotCoordinator
	}
	s := t.shards.Shard(index)
	if s == nil {
		return nil, kerr.NotCoordinator
	}
	return s, s.Available()
}

// askTxns passes a request to the shard of a transactional id. failed turns an error code into a reply.
func askTxns[R kerr.Code | txn.Granted](t *txnCoordinator, id string, request func(m *txn.Transactions, now int64, token fsm.Token), done func(R), failed func(kerr.Code) R) {
	s, code := t.shard(id)
	if code == kerr.None {
		code = coordinator.Ask(s, request, func(reply R) {
			if fatalRefusal(reply) {
				t.ifCurrent(s, func() { done(reply) }, func(code kerr.Code) { done(failed(code)) })
			} else {
				done(reply)
			}
		})
	}
	if code != kerr.None {
		done(failed(code))
	}
}

// fatalRefusal reports whether a reply aborts the producer's transaction or fences the producer.
func fatalRefusal[R kerr.Code | txn.Granted](reply R) bool {
	code, bare := any(reply).(kerr.Code)
	if !bare {
		code = any(reply).(txn.Granted).Code
	}
	switch code {
	case kerr.InvalidTxnState, kerr.TransactionAbortable, kerr.ProducerFenced, kerr.InvalidProducerEpoch, kerr.InvalidProducerIDMapping:
		return true
	}
	return false
}

// ifCurrent calls refuse once the ensemble has confirmed that the shard has no successor, and otherwise failed. A
// refusal writes nothing, so no follower would reveal to a replaced coordinator that the transaction has gone on
// elsewhere.
func (t *txnCoordinator) ifCurrent(s *txnShard, refuse func(), failed func(kerr.Code)) {
	session, p := t.view.Session(), t.view.Image().Partition(backend.TxnTopic, s.Partition())
	if session == nil || p == nil || p.State.LeaderEpoch != s.Epoch() {
		failed(kerr.NotCoordinator)
		return
	}
	ctx, cancel := context.WithTimeout(session.Context(), t.cfg.ZookeeperSessionTimeout)
	session.ZK.GoMulti(ctx, func(_ []zk.OpResult, err error) {
		cancel()
		if err != nil {
			failed(kerr.NotCoordinator)
		} else {
			refuse()
		}
	}, zk.CheckOp(zklayout.StatePath(backend.TxnTopic, s.Partition()), p.Version))
}

func notGranted(code kerr.Code) txn.Granted {
	return txn.Granted{Code: code, Producer: txn.None, Epoch: txn.None}
}

// InitTxns implements backend.Transactions.
func (t *txnCoordinator) InitTxns(r txn.Init, done func(txn.Granted)) {
	if !t.view.Image().Transactional() {
		done(notGranted(kerr.CoordinatorNotAvailable))
		return
	}
	askTxns(t, r.ID, func(m *txn.Transactions, now int64, token fsm.Token) { m.Init(now, token, r) }, done, notGranted)
}

// JoinTxn implements backend.Transactions.
func (t *txnCoordinator) JoinTxn(r txn.Join, done func(kerr.Code)) {
	askTxns(t, r.ID, func(m *txn.Transactions, now int64, token fsm.Token) { m.Join(now, token, r) }, done,
		func(code kerr.Code) kerr.Code { return code })
}

// VerifyTxn implements backend.Transactions.
func (t *txnCoordinator) VerifyTxn(r txn.Join, done func([]kerr.Code)) {
	var codes []kerr.Code
	failed := func(code kerr.Code) { done(slices.Repeat([]kerr.Code{code}, len(r.Partitions))) }
	s, code := t.shard(r.ID)
	if code == kerr.None {
		code = s.Do(func(m *txn.Transactions, _ int64) { codes = m.Verify(r) })
	}
	switch {
	case code != kerr.None:
		failed(code)
	case slices.ContainsFunc(codes, fatalRefusal):
		t.ifCurrent(s, func() { done(codes) }, failed)
	default:
		done(codes)
	}
}

// EndTxn implements backend.Transactions.
func (t *txnCoordinator) EndTxn(r txn.End, done func(txn.Granted)) {
	askTxns(t, r.ID, func(m *txn.Transactions, now int64, token fsm.Token) { m.End(now, token, r) }, done, notGranted)
}

// DescribeTxn implements backend.Transactions.
func (t *txnCoordinator) DescribeTxn(id string) (txn.Transaction, kerr.Code) {
	var out txn.Transaction
	known := false
	s, code := t.shard(id)
	if code == kerr.None {
		code = s.Do(func(m *txn.Transactions, _ int64) { out, known = m.Describe(id) })
	}
	if code == kerr.None && !known {
		code = kerr.TransactionalIDNotFound
	}
	return out, code
}

// ListTxns implements backend.Transactions.
func (t *txnCoordinator) ListTxns() ([]txn.Transaction, kerr.Code) {
	var out []txn.Transaction
	for _, s := range t.shards.Shards() {
		if code := s.Do(func(m *txn.Transactions, _ int64) { out = append(out, m.List()...) }); code != kerr.None {
			return nil, code
		}
	}
	return out, kerr.None
}

// OffsetsOf implements backend.Transactions.
func (t *txnCoordinator) OffsetsOf(group string) txn.Partition {
	index, _ := statePartition(t.view.Image(), backend.OffsetsTopic, group)
	return txn.Partition{Topic: backend.OffsetsTopic, Index: index}
}
