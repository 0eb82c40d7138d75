//go:build integration

package gatewayfile

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestQuotedTextReadsBack(t *testing.T) {
	for _, text := range []string{"plain", "two words", "#hash", `say "hi"`, `C:\certs\a.pem`} {
		quoted, ok := Quote(text)
		require.True(t, ok, text)
		args, err := arguments(quoted+" # a comment", 1)
		require.NoError(t, err)
		require.Equal(t, []string{text}, args)
	}
}

func TestMisleadingLinesAreRefused(t *testing.T) {
	for line, want := range map[string]string{
		`"open`:    "not closed",
		`"a"b`:     "a space is missing",
		"“a”":      "typographic quote",
		"a\u200bb": "U+200B",
		"cars/ #":  "stands alone",
	} {
		_, err := arguments(line, 1)
		require.ErrorContains(t, err, want)
	}
}
