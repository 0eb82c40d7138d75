package upkeep

import (
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/storage/setaside"
)

// A follower sets records aside when it must truncate them although they may have been acknowledged. Their file may be
// the last copy, so only a limit that was given deletes it (R38), and the broker names it for as long as it exists.

// expireSetAside deletes the files that are beyond a limit.
func (s *Scheduler) expireSetAside() {
	for _, d := range s.cfg.Dirs.Online() {
		now := s.cfg.Broker.Clock.Read()
		deleted, err := d.Aside().Expire(time.UnixMilli(now.Safe), now.Correct, s.retentionMillis)
		for _, name := range deleted {
			s.log.Info("deleted records that were set aside", "file", name)
		}
		if err != nil {
			s.log.Warn("old records that were set aside cannot be deleted", "dir", d.Path(), "err", err)
		}
	}
}

// retentionMillis returns the limit of age that a topic was given, or 0 or less if it has none.
func (s *Scheduler) retentionMillis(id zklayout.ID) int64 {
	t := s.cfg.Image().TopicByID(id)
	if t == nil {
		return 0
	}
	settings := s.settingsOf(t.Name)
	isDefault := settings.Log.IgnoresOldTimestamps // the week in memory
	if settings.Retains && !isDefault {
		return settings.Log.RetentionMillis
	}
	return 0
}

// describeSetAside describes the files of one directory, of which there is at least one.
func (s *Scheduler) describeSetAside(files []setaside.File) string {
	var topics []string
	for _, f := range files {
		name := f.Topic.String()
		if t := s.cfg.Image().TopicByID(f.Topic); t != nil {
			name = t.Name
		}
		topics = append(topics, name)
	}
	slices.Sort(topics)
	topics = slices.Compact(topics)

	const namedMax = 5
	if more := len(topics) - namedMax; more > 0 {
		topics = append(topics[:namedMax], fmt.Sprintf("and %d more", more))
	}
	oldest := files[0].Path
	return fmt.Sprintf("records of %s that may have been acknowledged are set aside in %s, which may have their last copy: "+
		"read each file, as with vivarium dump-log --print-data-log --files %s, and then remove it",
		strings.Join(topics, ", "), path.Dir(oldest), escape.ShellWord(oldest))
}
