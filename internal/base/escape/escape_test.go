package escape

import (
	"encoding/json"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

func TestName(t *testing.T) {
	for text, want := range map[string]string{
		`CN=Müller\, 注文`:     `CN=Müller\, 注文`,
		"a\r\n\tb":           `a\r\n\tb`,
		"\x1b[2J\x00\x7f":    `\u001b[2J\u0000\u007f`,
		"\u009b\u202e\u2028": `\u009b\u202e\u2028`,
		"\x9b\ufffd":         `\x9b` + "\ufffd",
	} {
		require.Equal(t, want, Name(text))
	}
	require.Equal(t, "a\n\tb\\r", Lines("a\n\tb\r"))
}

func FuzzEscape(f *testing.F) {
	f.Add("a\n\x1b\\\u009b\x7f\xff")
	f.Fuzz(func(t *testing.T, text string) {
		name := Name(text)
		require.True(t, utf8.ValidString(name))
		require.False(t, strings.ContainsFunc(name, unicode.IsControl))
		require.Equal(t, name, Name(name))

		encoded, err := json.Marshal(text)
		require.NoError(t, err)
		require.JSONEq(t, string(encoded), Lines(string(encoded)))
	})
}
