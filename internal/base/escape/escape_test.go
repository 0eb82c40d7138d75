package escape

import (
	"encoding/json"
	"errors"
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

func TestBrief(t *testing.T) {
	require.Equal(t, "/orders/注文 17", Brief("/orders/注文 17"))
	require.Equal(t, `/a\nb`, Brief("/a\nb"))
	require.Equal(t, strings.Repeat("注", 341)+"… (3000 bytes)", Brief(strings.Repeat("注", 1000)))
}

func TestDetail(t *testing.T) {
	list := strings.Repeat("a name and its failure; ", 100)
	require.Equal(t, list+`\n`, Detail(list+"\n"))
	require.Equal(t, strings.Repeat("k", 4096)+"… (5000 bytes)", Detail(strings.Repeat("k", 5000)))
}

func TestPathIn(t *testing.T) {
	cause := errors.New("mkdir a\nb")
	require.NoError(t, PathIn(nil, "a\nb"))
	require.Same(t, cause, PathIn(cause, "a"))
	require.EqualError(t, PathIn(cause, "a\nb/c"), `mkdir a\nb`)
	require.EqualError(t, PathIn(cause, "", "c", "a\nb"), `mkdir a\nb`)
	require.ErrorIs(t, PathIn(cause, "a\nb/c"), cause)
}

func TestShellWord(t *testing.T) {
	for text, want := range map[string]string{
		"/var/Müller/mq-1":    "/var/Müller/mq-1",
		"":                    "''",
		"Application Support": "'Application Support'",
		"ann's $HOME":         `'ann'\''s $HOME'`,
		"~ann":                "'~ann'",
		"a;b":                 "'a;b'",
		"[::1]:9092":          "'[::1]:9092'",
		"a\n'1":               `$'a\012\0471'`,
	} {
		require.Equal(t, want, posixWord(text))
	}
	require.Equal(t, `C:\data`, windowsWord(`C:\data`))
	require.Equal(t, `"C:\my data\\"`, windowsWord(`C:\my data\`))
	require.Equal(t, "./-apply", ShellWord("-apply"))
}
