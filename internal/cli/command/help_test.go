//go:build integration

package command

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func run(t *testing.T, line string) (code int, stdout, stderr string) {
	var out, errs strings.Builder
	code = Run(t.Context(), strings.Fields(line), &out, &errs)
	return code, out.String(), errs.String()
}

func TestHelpIsNoError(t *testing.T) {
	for _, line := range []string{"-h", "--help", "help"} {
		code, stdout, stderr := run(t, line)
		require.Equal(t, []string{overview(), ""}, []string{stdout, stderr})
		require.Zero(t, code)
	}
	for _, line := range []string{"--version", "-version", "version"} {
		code, stdout, _ := run(t, line)
		require.Regexp(t, "^vivarium ", stdout)
		require.Zero(t, code)
	}
	for _, line := range []string{"wal check -h", "topics --list --help", "up -data x -h", "transactions list -h"} {
		code, _, stderr := run(t, line)
		require.Zero(t, code, line)
		require.Contains(t, stderr, strings.Fields(line)[0])
	}
	code, _, stderr := run(t, "")
	require.Equal(t, overview(), stderr)
	require.Equal(t, 2, code)
}

// Every command has help, and knows the flags of its example. One that takes an address takes both spellings.
func TestEveryCommandIsDescribed(t *testing.T) {
	for _, s := range sections() {
		for _, c := range s.commands {
			require.NotEmpty(t, c.summary, c.name)
			code, _, text := run(t, c.name+" -h")
			require.Zero(t, code, c.name)
			require.Contains(t, text, c.exampleLine())
			_, stdout, _ := run(t, "help "+c.name)
			require.Equal(t, text, stdout)

			usage := strings.ReplaceAll(c.usage(t.Context()), "--", "-")
			for word := range strings.FieldsSeq(c.example) {
				if name := strings.TrimLeft(word, "-"); name != word && name != "1" {
					require.Regexp(t, `[ (]-`+name+`\b`, usage, c.name)
				}
			}
			require.Equal(t, strings.Contains(usage, " -server ") || strings.Contains(usage, " -server)"), strings.Contains(usage, "-bootstrap-server"), c.name)
		}
	}
}

func TestMistypedCommandIsNamed(t *testing.T) {
	for typed, hint := range map[string]string{"tpoics": "did you mean topics?", "consumer-group": "did you mean consumer-groups?", "ls": "vivarium help lists them"} {
		code, _, stderr := run(t, typed)
		require.Equal(t, `vivarium: usage: "`+typed+`" is not a command; `+hint+"\n", stderr)
		require.Equal(t, 2, code)
	}
}

func TestCompletion(t *testing.T) {
	// Each shell prints the choices for the words in $line, the last of which is being typed.
	for shell, complete := range map[string]string{
		"bash": `COMP_WORDS=($line); COMP_CWORD=$((${#COMP_WORDS[@]} - 1)); _vivarium; echo "${COMPREPLY[@]}"`,
		"zsh": `words=(${=line}); CURRENT=$#words; offer() { print -r -- ${(M)@:#$words[-1]*} }
			_describe() { offer ${commands%%:*} }; compadd() { offer $choices }; _vivarium`,
	} {
		t.Run(shell, func(t *testing.T) {
			if _, err := exec.LookPath(shell); err != nil {
				t.Skip(shell, "is not installed")
			}
			_, script, _ := run(t, "completion "+shell)
			for line, want := range map[string]string{
				"con":               "console console-producer console-consumer consumer-groups console-share-consumer configs",
				"help top":          "topics",
				"up -kafka":         "-kafka-config -kafka-port",
				"topics --list --j": "--json",
				"wal ch":            "check",
				"transactions find": "find-hanging",
			} {
				out, err := exec.CommandContext(t.Context(), shell, "-c", "compdef() { :; }\n"+script+"line='vivarium "+line+"'\n"+complete).CombinedOutput()
				require.NoError(t, err, "%s", out)
				require.Equal(t, want+"\n", string(out), line)
			}
		})
	}
}
