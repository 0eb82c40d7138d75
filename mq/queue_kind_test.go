package mq

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

func TestTopicNeed(t *testing.T) {
	topicWith := func(policy string, switches ...string) configsByName {
		configs := configsByName{keyCleanupPolicy: {Value: policy}}
		for _, key := range switches {
			configs[key] = ConfigEntry{Value: "true"}
		}
		return configs
	}
	shared := topicWith("delete")
	renamed := JobQueue("mailers")
	renamed.Topic = "mail"
	keepingJobs := renamed
	keepingJobs.DeleteFinished = false
	events := EventQueue("audit.mail", "mail")
	deletingEvents := events
	deletingEvents.DeleteFinished = true

	for name, test := range map[string]struct {
		cfg                  QueueConfig
		topic                configsByName
		onVivarium, onApache topicNeed
	}{
		"plain":                    {QueueConfig{Name: "audit", Topic: "mail", DeleteFinished: true}, shared, onlyExist, onlyExist},
		"jobs":                     {JobQueue("mail"), shared, keepAll, keepAll},
		"renamed, shared topic":    {renamed, shared, holdJobs, keepAll},
		"renamed, unknown topic":   {renamed, nil, keepAll, keepAll},
		"renamed, owned topic":     {renamed, topicWith("delete", share.KeyOwned), keepAll, keepAll},
		"renamed, dead letters":    {renamed, topicWith("delete", share.KeyOwned, share.KeyTakesLetters), holdJobs, keepAll},
		"renamed, topic of jobs":   {renamed, topicWith("delete", share.KeyDeleteFinished), keepAll, keepAll},
		"renamed, only compaction": {renamed, topicWith("compact"), keepAll, keepAll},
		"renamed, keeps finished":  {keepingJobs, shared, keepAll, keepAll},
		"events":                   {events, shared, holdEvents, neverCompact},
		"events, topic of jobs":    {events, topicWith("delete", share.KeyDeleteFinished), holdEvents, neverCompact},
		"events, deletes finished": {deletingEvents, shared, keepAll, keepAll},
	} {
		require.Equal(t, test.onVivarium, test.cfg.topicNeed(true, test.topic), name)
		require.Equal(t, test.onApache, test.cfg.topicNeed(false, test.topic), name)
	}
}

func TestDeletingEventQueueKeepsItsJobsOnApache(t *testing.T) {
	cfg := EventQueue("audit.mail", "mail")
	cfg.DeleteFinished = true
	supported, _ := cfg.supportedBy(configsByName{}, false)
	require.False(t, supported.DeleteFinished)
	require.Equal(t, keepAll, supported.topicNeed(false, nil))
}
