package changelog

import "github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"

// Brokers delete the znode with a topic's settings only together with the topic. But a program that uses the same
// ZooKeeper root may mistake /config for its own znode, and clear it. The topics then silently have default settings.

// writeLostSettings logs an error for each topic whose settings have vanished since the last call. c.lostSettings has
// those topics as they were before.
//
// An ordinary deletion can look the same at first, because a broker may see a topic's znodes go in any order. So a
// topic is skipped if the latest metadata (c.baseline) shows it as deleted, created anew, or being deleted.
func (c *Log) writeLostSettings() {
	c.mu.Lock()
	img := c.baseline
	lost := c.lostSettings
	c.lostSettings = nil
	c.mu.Unlock()

	for _, was := range lost {
		name := was.Name
		now := img.Topics.Get(name)
		if now == nil || now.ID != was.ID || img.Deleting[name] {
			continue
		}
		c.log.Error("a topic has lost its settings, so the brokers' retention may delete its records: "+
			"a client of ZooKeeper has deleted or overwritten their znode",
			"topic", name, "znode", zklayout.TopicConfigPath(name), "settings", was.Config,
			"cure", "set them again, check those of queues, brokers and users, and give the program's own znodes a Chroot")
	}
}
