package partition

import (
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
)

// A queue forwards a failed record to a dead-letter topic, from which an operator may send it back (redrive it). Each
// step adds headers. A record that was just below max.message.bytes would then be refused, and be stuck. So a forwarded
// record that is alone in its batch gets slack: it may exceed the limit by the size of the added headers.

// withinSlack reports whether a batch that exceeds MaxMessageBytes is accepted all the same.
func (s *Settings) withinSlack(h *batch.Header, b []byte, budget *codec.Budget) bool {
	over := len(b) - s.maxMessageBytes()
	section := batch.Section(b)
	if h.Codec() == batch.None {
		return over <= s.slack(h, section)
	}
	over -= s.maxMessageBytes() / 4 // the first sender may have compressed the record better
	if h.Count != 1 || over > SlackBytes || h.Codec() != batch.Zstd {
		return false
	}

	decompressSlots <- struct{}{}
	defer func() { <-decompressSlots }()
	section, err := budget.Decompress(nil, section, h.Codec())
	slack := s.slack(h, section)
	return err == nil && slack > 0 && over <= slack
}

// slack returns how many bytes a record has gained since it was first accepted, if a decompressed section is one dead
// letter, or one record that is redriven to this topic. Otherwise it returns 0.
func (s *Settings) slack(h *batch.Header, section []byte) int {
	const lengthsBytes = 4 // of a header's key and value; more than a record's own lengths grow by
	forwarded := false
	gained := lengthsBytes
	if r := batch.NewReader(*h, section); h.Count == 1 && r.Next() {
		for k, v, rest, ok := r.Record().Headers.Next(); ok; k, v, rest, ok = rest.Next() {
			redriven := string(k) == share.HeaderQueueTopic && string(v) == s.Topic
			forwarded = forwarded || redriven || string(k) == share.LetterGroup
			if most, added := share.AddedHeader(string(k)); added {
				gained += lengthsBytes + len(k) + min(len(v), most)
			}
		}
	}
	if !forwarded {
		return 0
	}
	return min(gained, SlackBytes)
}
