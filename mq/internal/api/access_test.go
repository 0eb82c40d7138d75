package api

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/authz"
)

func TestEveryAPIHasItsRule(t *testing.T) {
	beforeLogin := []kmsg.Key{kmsg.ApiVersions, kmsg.SASLHandshake, kmsg.SASLAuthenticate}
	for key, a := range apis.Get() {
		if !slices.Contains(beforeLogin, key) {
			require.True(t, authz.HasRule(key, a.max), "%s needs a rule in authz/rules.go that covers the resources of version %d", key.Name(), a.max)
		}
	}
	for _, key := range forwardable {
		require.Contains(t, apis.Get(), key)
	}
}
