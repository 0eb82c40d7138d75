package meta

import (
	"net/url"
	"slices"
)

// ConfiguredGroups returns the groups that have a configuration of their own, in order.
func (img *Image) ConfiguredGroups() (groups []string) {
	for entity := range img.groupConfigs {
		if group, err := url.PathUnescape(entity); err == nil && len(img.GroupConfig(group)) > 0 {
			groups = append(groups, group)
		}
	}
	slices.Sort(groups)
	return slices.Compact(groups)
}

// CountGroupConfigs returns how many groups have a configuration, and the bytes of their znodes' names.
func (img *Image) CountGroupConfigs() (groups, nameBytes int) {
	for entity := range img.groupConfigs {
		nameBytes += len(entity)
	}
	return len(img.groupConfigs), nameBytes
}
