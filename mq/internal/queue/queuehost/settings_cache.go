package queuehost

import (
	"sync/atomic"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// Every fetch needs its group's settings, which are costly to parse from the image, the broker's immutable copy of the
// cluster's metadata. Any change in the cluster makes a new image, but the settings depend on only three things:
//
//   - the group's own configuration;
//   - the brokers, with their features and default settings;
//   - whether the image has the topic. A group's receivers register their filters and guarantees by topic name, and
//     Settings.For applies those of one topic.

// settingsCache caches a group's settings for the newest image. They stay the same *share.Settings while only other
// groups and topics change.
type settingsCache struct {
	topic zklayout.ID // zero in a share session's cache, which needs only the settings of the whole group
	last  atomic.Pointer[cachedSettings]
}

// cachedSettings is a group's settings, with the versions of the metadata from which they were parsed.
type cachedSettings struct {
	img, brokers metadata.Revision // identify the whole image, and its part about the brokers
	version      int64             // of the group's own configuration
	hasTopic     bool              // the image had the topic
	*share.Settings
}

// get returns the group's current settings. It parses them again only if they may have changed.
func (c *settingsCache) get(cluster Cluster, group string) *share.Settings {
	last := c.last.Load()
	img := cluster.Image()
	if last != nil && last.img == img.Revision() {
		return last.Settings
	}
	t := img.TopicByID(c.topic)
	next := &cachedSettings{img: img.Revision(), brokers: img.BrokersRevision(), version: img.GroupVersion(group), hasTopic: t != nil}
	sameConfig := last != nil && last.brokers == next.brokers && last.version == next.version
	if sameConfig && last.hasTopic == next.hasTopic {
		next.Settings = last.Settings
	} else {
		next.Settings = cluster.Settings(img, group)
		if t != nil {
			next.Settings = next.For(t.Name)
		}
	}
	c.last.Store(next)
	return next.Settings
}
