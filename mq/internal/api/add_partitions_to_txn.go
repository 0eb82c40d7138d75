package api

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/core/txn"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

const (
	// epochBumpsVersion is the first version of AddPartitionsToTxn for producers with an epoch per transaction.
	epochBumpsVersion = 5
	// addToTxnFencedVersion is the first version of both requests here whose clients know PRODUCER_FENCED. Older ones
	// get INVALID_PRODUCER_EPOCH from fencedBefore.
	addToTxnFencedVersion = 2
)

// addPartitionsToTxn handles AddPartitionsToTxn. Producers send versions up to 3, for one transaction. Brokers send the
// later ones, for many transactions, and may ask to verify the partitions instead of adding them.
func (s *Server) addPartitionsToTxn(cl *call, req *kmsg.AddPartitionsToTxnRequest) {
	requested := req.Transactions
	if cl.version < apimsg.BrokersJoinVersion {
		one := kmsg.AddPartitionsToTxnRequestTransaction{TransactionalID: req.TransactionalID, ProducerID: req.ProducerID, ProducerEpoch: req.ProducerEpoch}
		for _, t := range req.Topics {
			one.Topics = append(one.Topics, kmsg.AddPartitionsToTxnRequestTransactionTopic{Topic: t.Topic, Partitions: t.Partitions})
		}
		requested = []kmsg.AddPartitionsToTxnRequestTransaction{one}
	}

	cl.background(func() {
		responses := make([]<-chan []kerr.Code, len(requested))
		for i := range requested {
			responses[i] = s.joinTxn(&requested[i], cl.version >= epochBumpsVersion)
		}
		resp := response[*kmsg.AddPartitionsToTxnResponse](cl)
		for i := range requested {
			topics := codesByTopic(cl, &requested[i], <-responses[i])
			if cl.version >= apimsg.BrokersJoinVersion {
				resp.Transactions = append(resp.Transactions, kmsg.AddPartitionsToTxnResponseTransaction{TransactionalID: requested[i].TransactionalID, Topics: topics})
				continue
			}
			for _, t := range topics {
				old := kmsg.AddPartitionsToTxnResponseTopic{Topic: t.Topic}
				for _, p := range t.Partitions {
					old.Partitions = append(old.Partitions, kmsg.AddPartitionsToTxnResponseTopicPartition{Partition: p.Partition, ErrorCode: p.ErrorCode})
				}
				resp.Topics = append(resp.Topics, old)
			}
		}
		cl.reply(resp)
	})
}

// joinTxn adds partitions to a transaction, or verifies them. The channel delivers a code for each partition, in the
// order of the request. bumps means that the producer gets a new epoch with each transaction (KIP-890).
func (s *Server) joinTxn(requested *kmsg.AddPartitionsToTxnRequestTransaction, bumps bool) <-chan []kerr.Code {
	result := make(chan []kerr.Code, 1)
	r := txn.Join{ID: requested.TransactionalID, Producer: requested.ProducerID, Epoch: requested.ProducerEpoch, Bumps: bumps}
	img := s.backend.Metadata.Image()
	var codes []kerr.Code
	unknown := false
	for _, t := range requested.Topics {
		for _, p := range t.Partitions {
			r.Partitions = append(r.Partitions, txn.Partition{Topic: t.Topic, Index: p})
			code := kerr.OperationNotAttempted
			if img.Partition(t.Topic, p) == nil {
				code = kerr.UnknownTopicOrPartition
				unknown = true
			}
			codes = append(codes, code)
		}
	}

	replyToAll := func(code kerr.Code) {
		for i := range codes {
			codes[i] = code
		}
		result <- codes
	}
	switch {
	case unknown: // then no partition is added
		result <- codes
	case r.ID == "":
		replyToAll(kerr.InvalidRequest)
	case requested.VerifyOnly:
		s.backend.Txns.VerifyTxn(r, func(codes []kerr.Code) { result <- codes })
	default:
		s.backend.Txns.JoinTxn(r, replyToAll)
	}
	return result
}

// codesByTopic turns the result of joinTxn into the topics of a response.
func codesByTopic(cl *call, requested *kmsg.AddPartitionsToTxnRequestTransaction, codes []kerr.Code) []kmsg.AddPartitionsToTxnResponseTransactionTopic {
	out := make([]kmsg.AddPartitionsToTxnResponseTransactionTopic, len(requested.Topics))
	next := 0
	for i, t := range requested.Topics {
		out[i].Topic = t.Topic
		for _, p := range t.Partitions {
			out[i].Partitions = append(out[i].Partitions, kmsg.AddPartitionsToTxnResponseTransactionTopicPartition{
				Partition: p, ErrorCode: int16(fencedBefore(cl, addToTxnFencedVersion, codes[next])),
			})
			next++
		}
	}
	return out
}

// addOffsetsToTxn handles AddOffsetsToTxn: it adds the partition that holds the group's offsets to the transaction.
func (s *Server) addOffsetsToTxn(cl *call, req *kmsg.AddOffsetsToTxnRequest) {
	reply := func(code kerr.Code) {
		resp := response[*kmsg.AddOffsetsToTxnResponse](cl)
		resp.ErrorCode = int16(fencedBefore(cl, addToTxnFencedVersion, code))
		cl.reply(resp)
	}
	switch {
	case req.TransactionalID == "":
		reply(kerr.InvalidRequest)
		return
	case req.Group == "":
		reply(kerr.InvalidGroupID)
		return
	}

	cl.background(func() {
		// The group's partition depends on the size of the offsets topic. Coordinator creates that topic.
		if s.backend.Metadata.Image().Topics.Get(topicname.Offsets) == nil {
			if _, code := s.backend.Groups.Coordinator(s.ctx, req.Group); code != kerr.None {
				reply(code)
				return
			}
		}
		s.backend.Txns.JoinTxn(txn.Join{
			ID: req.TransactionalID, Producer: req.ProducerID, Epoch: req.ProducerEpoch, Partitions: []txn.Partition{s.backend.Txns.OffsetsOf(req.Group)},
		}, reply)
	})
}
