package queues

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/meta"
	"github.com/vivarium-go/vivarium/mq/internal/share"
)

const (
	// lettersMax bounds the dead letters that are written together; heldBytesMax the pages that they, or delayed messages, keep in memory.
	lettersMax   = 1000
	heldBytesMax = 8 << 20
	// letterPauseMax is the longest pause after dead letters could not be written.
	letterPauseMax = 10 * time.Second
)

// bury writes dead letters until none is left. A record stays unfinished for as long as its letter cannot be written, and a leader that fails may leave a
// letter to be written twice.
func (p *partition) bury() {
	wait := retryPause
	for p.alive() {
		set := p.lock()
		letters := p.mu.core.Letters(lettersMax)
		p.mu.burying = len(letters) > 0
		p.mu.Unlock()
		if len(letters) == 0 {
			return
		}
		n, err := p.write(set, letters)
		p.lock()
		if p.mu.core.Buried(n); err != nil {
			p.mu.core.Postpone()
			p.mu.core.Confirm() // the group may have been deleted
		}
		p.unlock()
		if n > 0 {
			wait = retryPause
			continue
		}
		if wait = min(2*wait, letterPauseMax); wait > time.Second {
			p.s.cfg.Logger.Warn("dead letters cannot be written, and are tried again", "group", p.group, "topic", set.DeadLetters, "err", err)
		}
		if !pause(p.s.ctx, wait) {
			return
		}
	}
}

// write writes the first letters, and returns how many.
func (p *partition) write(set *share.Settings, letters []share.Letter) (int, error) {
	if set.DeadLetters == "" { // no longer wanted
		return len(letters), nil
	}
	to, err := p.s.letterTopic(set)
	from := p.s.cfg.Cluster.Image().TopicByID(p.Topic)
	if err != nil || from == nil {
		return 0, cmp.Or(err, errors.New("the topic of the records is deleted"))
	}
	var messages []message
	var g *page
	for held := 0; len(messages) < len(letters) && held < heldBytesMax; {
		l, m := letters[len(messages)], message{}
		if set.LetterCopies && !g.covers(l.Offset) {
			read, code := readPage(p.log, p.epoch, l.Offset, pageBytes, false)
			if g = read; g == nil {
				return 0, fmt.Errorf("offset %d cannot be read yet: %v", l.Offset, code)
			}
			held += g.bytes
		}
		if set.LetterCopies {
			if r := g.At(l.Offset); r != nil {
				m = messageOf(r, share.LetterPrefix)
			} else {
				l.Reason = share.ReasonGone
			}
		}
		l.Headers(p.group, from.Name, p.Index, m.add)
		messages = append(messages, m)
	}
	return p.s.produce(to, p.Index%int32(len(to.Partitions)), messages)
}

// letterTopic returns a group's topic for dead letters if it meets the rules of KIP-1191, which keep a group from writing to just any topic.
func (s *Service) letterTopic(set *share.Settings) (*meta.Topic, error) {
	if !strings.HasPrefix(set.DeadLetters, set.LetterPrefix) {
		return nil, fmt.Errorf("the topic's name does not begin with %q, which is errors.deadletterqueue.topic.name.prefix", set.LetterPrefix)
	}
	if set.LetterCreates {
		if err := errorOf(s.cfg.Cluster.Create(s.ctx, set.DeadLetters)); err != nil {
			return nil, err
		}
	}
	t := s.cfg.Cluster.Image().Topics[set.DeadLetters]
	if t == nil || len(t.Partitions) == 0 {
		return nil, errors.New("the topic does not exist")
	}
	if !strings.EqualFold(strings.TrimSpace(t.Config[share.KeyTakesLetters]), "true") {
		return nil, fmt.Errorf("the topic lacks %s=true", share.KeyTakesLetters)
	}
	return t, nil
}
