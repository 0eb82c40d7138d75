//go:build integration

package txnhost

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata/metadatatest"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator"
	"github.com/vivarium-go/vivarium/mq/internal/core/txn"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// offlineView is the View of a broker that has no session.
type offlineView struct{ *metadatatest.Cluster }

func (offlineView) Session() *zksession.Session { return nil }

// markedPartition responds to every marker with one code.
type markedPartition struct {
	backend.Partition
	code kerr.Code
}

func (p markedPartition) AppendMarker(_ int64, _ int16, _ batch.Marker, _ bool, done func(kerr.Code)) {
	done(p.code)
}

// emptyLog is a coordinator.Log without records.
type emptyLog struct{ coordinator.Log }

func (emptyLog) Bounds() (start, end int64) { return 0, 0 }

func (emptyLog) Replicated(_ int32, _ int64, done func(bool)) { done(true) }

// newHost returns a host whose broker leads the topic t, which has one partition for each code.
func newHost(t *testing.T, codes ...kerr.Code) *Host {
	c := metadatatest.New(t, 1)
	c.AddTopic(topicname.Transactions, 1, 1)
	c.AddTopic("t", int32(len(codes)), 1)
	h := New(t.Context(), Config{
		Broker: new(brokercfg.Config{BrokerID: 1}.WithDefaults()), View: offlineView{c},
		FindPartition: func(_ string, index int32) (backend.Partition, kerr.Code) {
			return markedPartition{code: codes[index]}, kerr.None
		},
	})
	t.Cleanup(h.Wait)
	t.Cleanup(h.Close)
	return h
}

func TestWhichMarkersAreRetried(t *testing.T) {
	h := newHost(t, kerr.None, kerr.InvalidProducerEpoch, kerr.NotEnoughReplicas, kerr.TransactionCoordinatorFenced)
	to := []txn.Partition{{Topic: "t"}, {Topic: "t", Index: 1}, {Topic: "t", Index: 2}, {Topic: "not yet in the image"}}
	left, fenced := h.writeMarkers(0, new(txn.Markers), to)
	require.Equal(t, to[2:], left)
	require.False(t, fenced)

	_, fenced = h.writeMarkers(0, new(txn.Markers), []txn.Partition{{Topic: "t", Index: 3}})
	require.True(t, fenced)
}

func TestUnconfirmedCoordinatorFencesNoProducer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHost(t, kerr.None)
		h.Start()
		h.Lead(0, emptyLog{}, 0)
		synctest.Wait()
		_, code := h.DescribeTxn("x")
		require.Equal(t, kerr.TransactionalIDNotFound, code, "the shard is loaded")

		codes := make(chan kerr.Code, 1)
		h.EndTxn(txn.End{ID: "x", Producer: 7}, func(g txn.Granted) { codes <- g.Code })
		require.Equal(t, kerr.NotCoordinator, <-codes)
		h.Confirm("x", 7, 0, "t", 0, false, func(code kerr.Code, _ int32) { codes <- code })
		require.Equal(t, kerr.NotEnoughReplicas, <-codes, "the producer retries")
	})
}
