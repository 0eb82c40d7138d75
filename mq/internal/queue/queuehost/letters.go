package queuehost

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// When a group gives a record up, the broker writes a dead letter, or letter, to the group's dead-letter topic. With
// Settings.LetterCopies the letter includes the record's key, value and headers.
//
// The record is finished only after its letter is written. A leader may fail in between, and the next one then writes
// the letter again. So each batch of letters has a batch id, which travels as the id and epoch of an idempotent
// producer, and lets the topic drop the repetition. A batch thus passes through writeLetters twice:
//
//  1. writeLetters counts how many pending letters fit into a batch, and gives them a batch id.
//  2. The partition saves the batch id. Meanwhile its state machine, the core, offers no letters.
//  3. The core offers the same letters with their batch id. writeLetters appends them, and finishes the records.

const (
	// lettersMax bounds the dead letters in one batch. bufferedBytesMax bounds their memory, and that of delayed
	// messages.
	lettersMax       = 1000
	bufferedBytesMax = 8 << 20
	// requestBytesMax is the default bound on a request. A larger letter cannot be written, whatever its topic allows.
	requestBytesMax = 100 << 20
)

// writeBackoff spaces the attempts to write dead letters or delayed messages.
var writeBackoff = retry.Backoff{First: retryPause, Max: 10 * time.Second}

// writeLetters gives pending dead letters a batch id and writes them, until none is left. A record stays unfinished for
// as long as its letter cannot be written.
func (p *partition) writeLetters() {
	for p.alive() {
		set := p.lock() // locks p.mu, and returns the group's settings
		letters, batchID := p.mu.core.Letters(lettersMax)
		p.mu.writingLetters = len(letters) > 0 // once false, the partition starts writeLetters again for new letters
		p.mu.Unlock()
		p.noLetterTopic.Store(false) // countOrWriteLetters sets it again if the dead-letter topic is missing
		if len(letters) == 0 {
			return
		}

		n, err := p.countOrWriteLetters(set, letters, batchID)
		p.noteLetterOutcome(n, redrivableOffsets(set, letters), batchID, err)
		if err != nil {
			if running := p.pauseAfterLetterFailure(set, err); !running {
				return
			}
		}
	}
}

// redrivableOffsets returns the offsets of the letters to which buildLetters has given a payload.
func redrivableOffsets(set *share.Settings, letters []share.Letter) (offsets []int64) {
	if set.DeadLetters == "" || !set.LetterCopies {
		return nil
	}
	for _, l := range letters {
		if l.Reason != share.ReasonGone {
			offsets = append(offsets, l.Offset)
		}
	}
	return offsets
}

// noBatchID is the batch id of letters that are still in step 1.
const noBatchID share.BatchID = 0

// noteLetterOutcome passes the result of countOrWriteLetters to the core. A batch that may have arrived keeps its id.
func (p *partition) noteLetterOutcome(letters int, redrivable []int64, batchID share.BatchID, err error) {
	p.lock()
	defer p.unlock() // unlike p.mu.Unlock, this wakes the goroutine that saves changes
	core := p.mu.core
	outcome := outcomeOf(err)
	rejected := outcome == delay.Refused || outcome == delay.Fenced // package delay names the outcomes of any append
	switch {
	case err == nil && batchID == noBatchID: // step 1 is done
		core.AssignBatchID(letters, p.nextBatchID)
		p.nextBatchID++
	case err == nil: // step 3 is done
		core.LettersWritten(redrivable)
		p.letterFailures = 0
	case batchID == noBatchID || rejected: // step 1 has failed, or the topic has rejected the batch
		core.PostponeLetters()               // back to step 1, behind the other letters
		p.nextBatchID = p.nextBatchID.Skip() // a new producer id, in case the topic has fenced this one
	}

	// Save even if nothing has changed. The response shows whether the group has been deleted meanwhile.
	core.ForceChange()
}

// pauseAfterLetterFailure backs off, and logs a failure that lasts. It returns false if the service ends.
func (p *partition) pauseAfterLetterFailure(set *share.Settings, err error) bool {
	p.letterFailures++
	wait := writeBackoff.Delay(p.letterFailures + 1)
	if wait > time.Second {
		p.s.cfg.Logger.Warn("dead letters cannot be written, and will be retried", "group", p.group, "topic", set.DeadLetters, "err", err,
			"cure", "correct the setting or right that the error names, or "+cureUnavailable(set.DeadLetters))
	}
	return retry.Sleep(p.s.ctx, wait) == nil
}

// countOrWriteLetters returns how many letters fit into a batch (step 1). With a batch id it writes them (step 3).
func (p *partition) countOrWriteLetters(set *share.Settings, letters []share.Letter, batchID share.BatchID) (int, error) {
	if set.DeadLetters == "" { // the group no longer has a dead-letter topic, so both steps succeed without a write
		return len(letters), nil
	}
	// LettersFrom lists the topics whose records may go to the dead-letter topic. Another topic can have letters if its
	// records were locked before the list was set.
	if set.LettersFrom != "" && !p.isAdmittedLetterSource(set) {
		return 0, fmt.Errorf("the topic of the records is not in %s", share.KeyLettersFrom)
	}

	to, err := p.s.letterTopic(set)
	if err != nil {
		if wasMissing := p.noLetterTopic.Swap(true); !wasMissing {
			p.waitQueue.wakeAll() // the responses to the waiting fetches ask the members to declare the topic
		}
		return 0, err
	}
	p.noLetterTopic.Store(false)
	img := p.s.cfg.Cluster.Image()
	from := img.TopicByID(p.Topic)
	if from == nil {
		return 0, errors.New("the topic of the records is deleted")
	}

	// A copy reveals the record, and a handler's error often quotes it. So the letters must first be closed to clients
	// that may not read the source topic.
	if set.LetterCopies || slices.ContainsFunc(letters, func(l share.Letter) bool { return l.Reason != "" }) {
		if err := p.protectLetters(to, from); err != nil {
			return 0, err
		}
	}

	if batchID == noBatchID {
		b, err := p.buildLetters(set, letters, from.Name, min(p.s.cfg.Cluster.Rules(img, to).BatchBytesMax, bufferedBytesMax))
		if err != nil {
			return 0, err
		}
		return b.Count(), nil
	}
	b, err := p.buildLetters(set, letters, from.Name, math.MaxInt) // the saved batch id stands for all these letters
	if err != nil {
		return 0, err
	}
	return b.Count(), p.sendLetters(set, b, batchID, from, to)
}

// buildLetters builds a batch of as many letters as fit into bytesMax, and at least one. It sets the Reason of a
// letter whose record is gone.
func (p *partition) buildLetters(set *share.Settings, letters []share.Letter, source string, bytesMax int) (*batch.Builder, error) {
	var b batch.Builder
	var pg *page // the records last read from the log; nil includes no offset
	now := p.s.now()
	for i := range letters {
		l := &letters[i]
		if set.LetterCopies && !pg.includes(l.Offset) {
			var code kerr.Code
			pg, code = readPage(p.log, p.epoch, l.Offset, pageBytes, readUncommitted)
			if pg == nil {
				return nil, fmt.Errorf("offset %d cannot be read yet: %v", l.Offset, code)
			}
		}
		var m message
		if set.LetterCopies {
			if r := pg.At(l.Offset); r != nil {
				m = messageOf(r, share.LetterPrefix)
				if r.HasAnyID() { // tells which of the jobs with one id is the newest, if they were in several partitions
					m.add(share.LetterTimestamp, strconv.FormatInt(r.Timestamp, 10))
				}
			} else {
				l.Reason = share.ReasonGone
			}
		}

		l.Headers(p.group, source, p.Index, m.add) // adds the letter's own headers to m
		if b.Count() > 0 && b.Size()+batch.SizeOf(m.key, m.value, m.headers) > bytesMax {
			break
		}
		if err := b.Append(now, m.key, m.value, m.headers); err != nil {
			return nil, err
		}
	}
	return &b, nil
}

// sendLetters appends a batch of dead letters. A letter that is too large for its topic is compressed, as its record
// may have been. If that is not enough, and LetterTopicGrows is set, sendLetters raises the topic's max.message.bytes
// to fit the letter and the source topic's limit.
func (p *partition) sendLetters(set *share.Settings, b *batch.Builder, batchID share.BatchID, from, to *metadata.Topic) (err error) {
	img := p.s.cfg.Cluster.Image()
	const letterStream = 0 // only delayed messages divide their batch ids into several streams
	spec := batchID.Spec(letterStream)
	records := b.Build(spec)
	topicBytesMax := p.s.cfg.Cluster.Rules(img, to).BatchBytesMax
	if len(records) > min(topicBytesMax, bufferedBytesMax) {
		records, err = b.BuildCompressed(spec, batch.Zstd, func(dst, src []byte) ([]byte, error) { return codec.Compress(dst, src, batch.Zstd, 0) })
		if err != nil {
			return err
		}
	}
	if len(records) > topicBytesMax && set.LetterTopicGrows && len(records) <= requestBytesMax {
		want := max(len(records), p.s.cfg.Cluster.Rules(img, from).BatchBytesMax)
		code := p.s.cfg.Cluster.RaiseBatchBytesMax(p.s.ctx, to.Name, want)
		log := p.s.cfg.Logger.With("topic", to.Name, "from", topicBytesMax, "to", want)
		if code != kerr.None {
			log = log.With("result", code.String())
		}
		log.Warn("max.message.bytes is raised for a dead letter")
	}
	return p.s.produce(to.Name, p.Index%int32(len(to.Partitions)), records)
}

// letterTopic returns a group's dead-letter topic, if it meets the rules by which KIP-1191 protects other topics.
func (s *Service) letterTopic(set *share.Settings) (*metadata.Topic, error) {
	if !strings.HasPrefix(set.DeadLetters, set.LetterPrefix) {
		return nil, fmt.Errorf("the topic's name does not begin with %q, which is errors.deadletterqueue.topic.name.prefix", set.LetterPrefix)
	}
	if set.LetterCreates {
		if err := errorOf(s.cfg.Cluster.Create(s.ctx, set.DeadLetters)); err != nil {
			return nil, err
		}
	}
	t := s.cfg.Cluster.Image().Topics.Get(set.DeadLetters)
	if t == nil || len(t.Partitions) == 0 {
		return nil, errors.New("the topic does not exist")
	}
	if !strings.EqualFold(strings.TrimSpace(t.Config[share.KeyTakesLetters]), "true") {
		return nil, fmt.Errorf("the topic lacks %s=true", share.KeyTakesLetters)
	}
	return t, nil
}
