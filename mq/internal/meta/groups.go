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
