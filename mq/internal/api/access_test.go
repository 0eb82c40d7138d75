package api

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestEveryAPIHasItsRule(t *testing.T) {
	beforeLogin := []kmsg.Key{kmsg.ApiVersions, kmsg.SASLHandshake, kmsg.SASLAuthenticate}
	for key, a := range apis.Get() {
		if !slices.Contains(beforeLogin, key) {
			r, ok := rules.Get()[key]
			require.True(t, ok, "%s needs a line in access_rules.go", key.Name())
			require.GreaterOrEqual(t, r.upTo, a.max, "does the rule of %s cover the resources of its new version?", key.Name())
		}
	}
	for _, key := range forwardable {
		require.Contains(t, apis.Get(), key)
	}
	for _, cl := range []*call{{key: kmsg.Vote}, {key: kmsg.Produce, version: rules.Get()[kmsg.Produce].upTo + 1}} {
		ok, err := (&access{cl: cl}).authorize()
		require.False(t, ok)
		require.ErrorContains(t, err, "super users only")
	}
}
