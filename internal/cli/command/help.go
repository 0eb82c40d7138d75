package command

import (
	"context"
	"fmt"
	"io"
	"regexp"
	"strings"

	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
)

// help lists the subcommands, or describes the one that args names.
func help(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	words, err := cmdline.Arguments("help", "[COMMAND]", args, stderr)
	if err != nil {
		return err
	}
	if len(words) == 0 {
		_, err := io.WriteString(stdout, overview())
		return err
	}
	c, _ := find(words[0])
	if c.run == nil {
		return unknownCommand(words[0])
	}
	_, err = io.WriteString(stdout, c.describe(ctx))
	return err
}

func overview() string {
	var text strings.Builder
	text.WriteString("vivarium runs ZooKeeper and Kafka in one program, and is a client of both.\n\nusage: vivarium COMMAND [FLAGS]\n")
	for _, s := range sections() {
		fmt.Fprintf(&text, "\n%s\n", s.title)
		for _, c := range s.commands {
			fmt.Fprintf(&text, "  %-20s %s\n  %-20s   %s\n", c.name, c.summary, "", c.exampleLine())
		}
	}
	text.WriteString("\nFlags take one dash or two, and -server is --bootstrap-server. vivarium help COMMAND lists a command's flags.\n")
	return text.String()
}

func (c subcommand) exampleLine() string {
	return strings.TrimSpace("vivarium " + c.name + " " + c.example)
}

// describe returns the command's summary, example and flags.
func (c subcommand) describe(ctx context.Context) string {
	return fmt.Sprintf("%s: %s\n\n    %s\n\n%s", c.name, c.summary, c.exampleLine(), c.usage(ctx))
}

// usage returns what the command prints for -h.
func (c subcommand) usage(ctx context.Context) string {
	var text strings.Builder
	_ = c.run(ctx, []string{"-h"}, &text, &text) // the error only says that help was printed
	return text.String()
}

// unknownCommand returns the error for a name that is not a subcommand. It suggests the nearest one if the name looks
// like a typo.
func unknownCommand(name string) error {
	hint := "vivarium help lists them"
	editsMax := min(2, len(name)/3)
	for _, c := range allCommands() {
		if edits := editDistance(name, c.name); edits <= editsMax {
			hint = "did you mean " + c.name + "?"
			editsMax = edits - 1 // only a nearer name replaces this one
		}
	}
	return fmt.Errorf("%w: %q is not a command; %s", cmdline.ErrUsage, name, hint)
}

// editDistance counts the insertions, deletions and replacements of bytes that turn a into b.
func editDistance(a, b string) int {
	row := make([]int, len(b)+1) // of the Levenshtein table: row[j] is the distance between a[:i] and b[:j]
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0]++
		for j := range len(b) {
			if a[i] != b[j] {
				diagonal++
			}
			above := row[j+1]
			row[j+1] = min(diagonal, row[j]+1, above+1)
			diagonal = above
		}
	}
	return row[len(b)]
}

// listedWord matches a flag or a verb in a command's usage.
var listedWord = regexp.MustCompile(`(?m)^  ([-a-zA-Z][-.\w]*)`)

// bashCompletion is a format with two arguments: the names of the commands, and a case branch for each command. The
// script falls back to file names.
const bashCompletion = `_vivarium() {
  local words
  case "$COMP_CWORD:${COMP_WORDS[1]}" in
    1:* | 2:help) words='%s' ;;
%s  esac
  COMPREPLY=($(compgen -W "$words" -- "${COMP_WORDS[COMP_CWORD]}"))
}
complete -o default -F _vivarium vivarium
`

// zshCompletion is a format with two arguments: the commands with their summaries, and a case branch for each command.
const zshCompletion = `#compdef vivarium
_vivarium() {
  local -a commands choices
  if (( CURRENT == 2 )) || [[ $CURRENT:$words[2] == 3:help ]]; then
    commands=(
%s    )
    _describe command commands
    return
  fi
  case $words[2] in
%s  esac
  compadd -a choices || _files
}
if [[ $funcstack[1] == _vivarium ]]; then _vivarium; else compdef _vivarium vivarium; fi
`

// completion prints a script for bash or zsh.
func completion(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	words, err := cmdline.Arguments("completion", "SHELL\n  bash\tload it with: source <(vivarium completion bash)\n  zsh\tlikewise, after compinit", args, stderr)
	if err != nil {
		return err
	}

	switch shell := strings.Join(words, " "); shell {
	case "bash":
		return writeBashCompletion(ctx, stdout)
	case "zsh":
		return writeZshCompletion(ctx, stdout)
	default:
		return fmt.Errorf("%w: completion needs bash or zsh, not %q", cmdline.ErrUsage, shell)
	}
}

func writeBashCompletion(ctx context.Context, w io.Writer) error {
	var names, cases strings.Builder
	for _, c := range allCommands() {
		names.WriteString(c.name + " ")
		fmt.Fprintf(&cases, "    *:%s) words='%s' ;;\n", c.name, c.flagsAndVerbs(ctx))
	}
	_, err := fmt.Fprintf(w, bashCompletion, names.String(), cases.String())
	return err
}

func writeZshCompletion(ctx context.Context, w io.Writer) error {
	var summaries, cases strings.Builder
	for _, c := range allCommands() {
		fmt.Fprintf(&summaries, "      '%s:%s'\n", c.name, strings.ReplaceAll(c.summary, "'", `'\''`))
		fmt.Fprintf(&cases, "    %s) choices=(%s) ;;\n", c.name, c.flagsAndVerbs(ctx))
	}
	_, err := fmt.Fprintf(w, zshCompletion, summaries.String(), cases.String())
	return err
}

// flagsAndVerbs returns the words that the command's usage lists, separated by spaces.
func (c subcommand) flagsAndVerbs(ctx context.Context) string {
	var words []string
	for _, m := range listedWord.FindAllStringSubmatch(c.usage(ctx), -1) {
		words = append(words, m[1])
	}
	return strings.Join(words, " ")
}

func allCommands() (all []subcommand) {
	for _, s := range sections() {
		all = append(all, s.commands...)
	}
	return all
}
