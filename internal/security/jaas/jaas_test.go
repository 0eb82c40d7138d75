package jaas

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

const sample = "/* users */ Server { // of the server\n a.Digest required\n user_bob=\"b\\\"o\\tx\" user_ann=plain;\n b.Other optional;\n};\nEmpty {\n};"

func TestParse(t *testing.T) {
	file, err := Parse(sample)
	require.NoError(t, err)
	require.Equal(t, File{
		"Server": {
			{Class: "a.Digest", Line: 2, Options: map[string]string{"user_bob": "b\"o\tx", "user_ann": "plain"}},
			{Class: "b.Other", Line: 4, Options: map[string]string{}},
		},
		"Empty": {},
	}, file)
}

// An error names its line and quotes nothing that may be a password.
func TestErrors(t *testing.T) {
	for text, want := range map[string]string{
		"Server":                                 ":1: expected {",
		"Server {":                               "expected the class of a module",
		"Server {\n a.B perhaps;\n};":            `:2: "perhaps" is not required,`,
		"Server {\n a.B required\n};":            ":3: expected the name of an option or ;",
		"Server {\n a.B required x;\n};":         ":2: expected =",
		"Server {\n a.B required x=;\n};":        "expected the value of an option",
		"Server {\n a.B required;\n}":            "expected ;",
		"Server {};\nServer {};":                 `:2: section "Server" appears twice`,
		"Server {\n a.B required x=\"hunter2\n;": ":2: an unterminated quote",
		"Server {\n a.B required x=hunter2#;\n":  "must be in double quotes",
		"Server {\n a.B required x='hunter2';":   "must be in double quotes",
		"# no comment":                           "must be in double quotes",
		"Server { a.B required x=\"\\":           "an unterminated quote",
		"/* no end":                              "",
		"/*/ Server":                             "",
		"// a\n/ b":                              ":2: a character",
		"=":                                      "expected the name of a section",
	} {
		_, err := Parse(text)
		if want == "" {
			require.NoError(t, err, text)
			continue
		}
		var at *Error
		require.ErrorAs(t, err, &at, text)
		require.Contains(t, fmt.Sprintf(":%d: %v", at.Line, at.Err), want, text)
		require.NotContains(t, err.Error(), "hunter2", text)
	}
}

// No input makes the parser panic or loop forever.
func FuzzParse(f *testing.F) {
	f.Add(sample)
	f.Fuzz(func(t *testing.T, text string) {
		if _, err := Parse(text); err != nil {
			_, ok := errors.AsType[*Error](err)
			require.True(t, ok)
		}
	})
}

func TestOctalEscapes(t *testing.T) {
	for escaped, want := range map[string]string{
		`\7`: "\a", `\42`: `"`, `\042`: `"`, `\134`: `\`, `\1011`: "A1", `\477`: "'7", `\18`: "\x018",
	} {
		modules, err := ParseModules(`a.Plain required password="` + escaped + `";`)
		require.NoError(t, err)
		require.Equal(t, want, modules[0].Options["password"], escaped)
	}
}
