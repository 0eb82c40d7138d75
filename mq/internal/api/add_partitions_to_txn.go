package api

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/txn"
)

// addPartitionsToTxn answers AddPartitionsToTxn. Producers send versions up to 3, for one transaction; brokers send the later ones, for many,
// and may ask only whether partitions take part.
func (s *Server) addPartitionsToTxn(cl *call, req *kmsg.AddPartitionsToTxnRequest) {
	asked := req.Transactions
	if cl.version < 4 {
		one := kmsg.AddPartitionsToTxnRequestTransaction{TransactionalID: req.TransactionalID, ProducerID: req.ProducerID, ProducerEpoch: req.ProducerEpoch}
		for _, t := range req.Topics {
			one.Topics = append(one.Topics, kmsg.AddPartitionsToTxnRequestTransactionTopic{Topic: t.Topic, Partitions: t.Partitions})
		}
		asked = []kmsg.AddPartitionsToTxnRequestTransaction{one}
	}
	cl.background(func() {
		answers := make([]<-chan []kerr.Code, len(asked))
		for i := range asked {
			answers[i] = s.joinTxn(&asked[i], cl.version >= 5)
		}
		resp := response[*kmsg.AddPartitionsToTxnResponse](cl)
		for i := range asked {
			topics := joined(cl, &asked[i], <-answers[i])
			if cl.version >= 4 {
				resp.Transactions = append(resp.Transactions, kmsg.AddPartitionsToTxnResponseTransaction{TransactionalID: asked[i].TransactionalID, Topics: topics})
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

// joinTxn has the partitions take part in a transaction, or asks whether they do. The codes are in the order of the request.
func (s *Server) joinTxn(asked *kmsg.AddPartitionsToTxnRequestTransaction, bumps bool) <-chan []kerr.Code {
	answer := make(chan []kerr.Code, 1)
	r := txn.Join{ID: asked.TransactionalID, Producer: asked.ProducerID, Epoch: asked.ProducerEpoch, Bumps: bumps}
	img := s.backend.Metadata.Image()
	var codes []kerr.Code
	unknown := false
	for _, t := range asked.Topics {
		for _, p := range t.Partitions {
			r.Partitions = append(r.Partitions, txn.Partition{Topic: t.Topic, Index: p})
			code := kerr.OperationNotAttempted
			if img.Partition(t.Topic, p) == nil {
				code, unknown = kerr.UnknownTopicOrPartition, true
			}
			codes = append(codes, code)
		}
	}
	all := func(code kerr.Code) {
		for i := range codes {
			codes[i] = code
		}
		answer <- codes
	}
	switch {
	case unknown: // then none takes part
		answer <- codes
	case r.ID == "":
		all(kerr.InvalidRequest)
	case asked.VerifyOnly:
		s.backend.Txns.VerifyTxn(r, func(codes []kerr.Code) { answer <- codes })
	default:
		s.backend.Txns.JoinTxn(r, all)
	}
	return answer
}

// joined tells the codes by topic.
func joined(cl *call, asked *kmsg.AddPartitionsToTxnRequestTransaction, codes []kerr.Code) []kmsg.AddPartitionsToTxnResponseTransactionTopic {
	out := make([]kmsg.AddPartitionsToTxnResponseTransactionTopic, len(asked.Topics))
	next := 0
	for i, t := range asked.Topics {
		out[i].Topic = t.Topic
		for _, p := range t.Partitions {
			out[i].Partitions = append(out[i].Partitions, kmsg.AddPartitionsToTxnResponseTransactionTopicPartition{
				Partition: p, ErrorCode: int16(fencedBefore(cl, 2, codes[next])),
			})
			next++
		}
	}
	return out
}

// addOffsetsToTxn answers AddOffsetsToTxn: the partition that holds the group's offsets takes part in the transaction.
func (s *Server) addOffsetsToTxn(cl *call, req *kmsg.AddOffsetsToTxnRequest) {
	reply := func(code kerr.Code) {
		resp := response[*kmsg.AddOffsetsToTxnResponse](cl)
		resp.ErrorCode = int16(fencedBefore(cl, 2, code))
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
		if s.backend.Metadata.Image().Topics[backend.OffsetsTopic] == nil { // only the topic tells which partition it is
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
