package txnhost

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/control/peer"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/locate"
	"github.com/vivarium-go/vivarium/mq/internal/core/txn"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// A delayed batch must not open a transaction that has already ended, because no marker would ever close it.
// So a partition accepts a transaction's first batch only after the coordinator has confirmed that the transaction
// is open and includes the partition. This file carries that request to the coordinator, and translates the response
// into a code for the producer.
//
// A producer of KIP-890's second version sends no AddPartitionsToTxn, so the same request adds the partition (add).
// Such a producer also gets a new epoch with each transaction (Bumps).

// confirmRequest asks the coordinator of a transaction about a partition.
type confirmRequest struct {
	join txn.Join
	add  bool // the coordinator adds the partition to the transaction, instead of only checking for it
	done func(kerr.Code)
}

// Fail is called if the coordinator cannot be reached. The code makes the producer retry.
func (p *confirmRequest) Fail(error) { p.done(kerr.NotEnoughReplicas) }

// Confirm implements replicahost.Hooks.ConfirmTxn. The code is None, INVALID_TXN_STATE, INVALID_PRODUCER_EPOCH,
// INVALID_PRODUCER_ID_MAPPING, CONCURRENT_TRANSACTIONS (only with add), or NOT_ENOUGH_REPLICAS, which makes producers
// retry. The coordinator's epoch is the one in this broker's image.
func (t *Host) Confirm(txnID string, producer int64, epoch int16, topic string, partition int32, add bool, done func(code kerr.Code, coordinatorEpoch int32)) {
	coordinatorEpoch := int32(-1) // until the coordinator's partition is found
	p := &confirmRequest{
		join: txn.Join{ID: txnID, Producer: producer, Epoch: epoch, Partitions: []txn.Partition{{Topic: topic, Index: partition}}, Bumps: add},
		add:  add,
		done: func(code kerr.Code) { done(partitionCode(code, add), coordinatorEpoch) },
	}
	img := t.cfg.View.Image()
	index, ok := locate.Partition(img, topicname.Transactions, txnID)
	if !ok {
		p.done(kerr.InvalidProducerIDMapping)
		return
	}

	state := &img.Topics.Get(topicname.Transactions).Partitions[index]
	coordinatorEpoch = state.State.LeaderEpoch
	switch leader := img.Leader(state); {
	case leader < 0:
		p.done(kerr.CoordinatorNotAvailable)
	case leader != t.cfg.Broker.BrokerID:
		t.confirmSender.Send(leader, p)
	case add:
		t.JoinTxn(p.join, p.done)
	default:
		t.VerifyTxn(p.join, func(codes []kerr.Code) { p.done(codes[0]) })
	}
}

// partitionCode maps a coordinator's error code to the one that the partition uses.
func partitionCode(code kerr.Code, add bool) kerr.Code {
	switch code {
	case kerr.None, kerr.InvalidProducerIDMapping, kerr.InvalidProducerEpoch, kerr.InvalidTxnState:
		return code
	case kerr.TransactionAbortable:
		return kerr.InvalidTxnState
	case kerr.ProducerFenced:
		return kerr.InvalidProducerEpoch
	case kerr.ConcurrentTransactions:
		if add {
			return code
		}
	}
	return kerr.NotEnoughReplicas
}

// confirmVersion is the version of AddPartitionsToTxn between brokers.
const confirmVersion = 5

// sendConfirms sends confirmRequests to another broker in one request.
func sendConfirms(c *peer.Conn, requests []*confirmRequest) error {
	req := kmsg.NewPtrAddPartitionsToTxnRequest()
	req.SetVersion(confirmVersion)
	for _, p := range requests {
		one := kmsg.NewAddPartitionsToTxnRequestTransaction()
		one.TransactionalID = p.join.ID
		one.ProducerID = p.join.Producer
		one.ProducerEpoch = p.join.Epoch
		one.VerifyOnly = !p.add
		for _, part := range p.join.Partitions {
			one.Topics = append(one.Topics, kmsg.AddPartitionsToTxnRequestTransactionTopic{Topic: part.Topic, Partitions: []int32{part.Index}})
		}
		req.Transactions = append(req.Transactions, one)
	}

	got, err := c.Ask(req)
	if err != nil {
		return err
	}
	resp := got.(*kmsg.AddPartitionsToTxnResponse)
	codes := make([]kerr.Code, len(requests))
	for i := range requests {
		if i >= len(resp.Transactions) || len(resp.Transactions[i].Topics) != 1 || len(resp.Transactions[i].Topics[0].Partitions) != 1 {
			return fmt.Errorf("mq: broker's response about transaction %q does not have exactly one partition", requests[i].join.ID)
		}
		codes[i] = kerr.Code(resp.Transactions[i].Topics[0].Partitions[0].ErrorCode)
	}
	for i, p := range requests {
		p.done(codes[i])
	}
	return nil
}
