//go:build integration

package tidy_test

import (
	"maps"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var privateTag = regexp.MustCompile(`(\w*Tag) += (1\d_?\d{3})\b`)

func TestPrivateTagsAreDistinct(t *testing.T) {
	const table = "mq/internal/protocol/wire/tags.go"
	byNumber := map[string][]string{}
	for _, s := range sources(t) {
		if s.test || !within(s.dir, "mq") {
			continue
		}
		for _, match := range privateTag.FindAllStringSubmatch(s.text, -1) {
			require.Equal(t, table, s.path, "%s belongs in the table", match[1])
			number := strings.ReplaceAll(match[2], "_", "")
			byNumber[number] = append(byNumber[number], match[1])
		}
	}

	maps.DeleteFunc(byNumber, func(_ string, names []string) bool { return len(names) == 1 })
	// These were released with one number, each in another structure.
	require.Equal(t, map[string][]string{
		"10000": {
			"ProducersTag", "StoreCallTag", "SessionTimeoutTag", "RetentionTag", "RemarkTag", "CountsTag",
			"AutoUpgradedTag", "MemberSessionTag", "PreviousEpochTag",
		},
		"10001": {"ShareStateTag", "EmptySinceTag"},
		"10121": {"WaitedTag", "DropTag"},
	}, byNumber)
}
