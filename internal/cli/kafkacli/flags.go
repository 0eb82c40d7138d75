package kafkacli

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
)

// This file parses and checks command lines in the syntax of Kafka's scripts. Each command declares a table of
// flags, and parseFlags matches the arguments against it. The parameter d is always such a declaration.

// flag is a line of a command's table of flags.
type flag struct {
	// names are the newest name and older ones, with | between them. Code uses the first.
	names string
	// arg is the placeholder of the value, or empty if the flag takes none. INT and LONG are integers of 32 and 64
	// bits. [X] is optional, X… lets the flag repeat, and X+ takes all words up to the next flag.
	arg string
	// help describes the flag. The text "sets KEY" also makes the flag set that client property.
	help string
}

// verb is a word without dashes that chooses what a command does.
type verb struct{ name, help string }

// Flags that many commands have.
var (
	bootstrapFlag    = flag{"bootstrap-server|server|broker-list", "HOST:PORT", "sets bootstrap.servers"}
	zookeeperFlag    = flag{"zookeeper", "HOST:PORT/CHROOT", "the cluster's ZooKeeper servers"}
	configFileFlag   = flag{"command-config", "FILE", "properties of the client"}
	secretFlag       = flag{"secret-file", "FILE", "the cluster's secret"}
	zookeeperTLSFlag = flag{"zk-tls-config-file", "FILE", "properties for TLS with ZooKeeper"}
	controllerFlag   = flag{"bootstrap-controller", "HOST:PORT", "refused"}
	commonFlags      = []flag{{"help|h", "", "print this"}, {"version", "", "print the release of Kafka whose output is printed"}}
)

// noEffect is the help of flags that tune something that only the Java tools have.
const noEffect = "accepted, without effect"

func (f flag) hasName(name string) bool { return slices.Contains(strings.Split(f.names, "|"), name) }
func (f flag) valueIsOptional() bool    { return strings.HasPrefix(f.arg, "[") }
func (f flag) takesManyWords() bool     { return strings.HasSuffix(f.arg, "+") }
func (f flag) mayRepeat() bool          { return strings.ContainsAny(f.arg, "…+") }

func (f flag) name() string {
	name, _, _ := strings.Cut(f.names, "|")
	return name
}

// usageError is a mistake on the command line.
type usageError string

func (e usageError) Error() string { return string(e) }

func usagef(format string, args ...any) error { return usageError(fmt.Sprintf(format, args...)) }

// flags is a parsed command line.
type flags struct {
	given      []givenFlag
	strayWords []string // words that belong to no flag
}

// givenFlag is a flag on the command line: its name in the table, its spelling as typed, and its value.
type givenFlag struct{ name, typed, value string }

// argQueue holds the words of a command line that are not parsed yet.
type argQueue []string

// atValue reports whether there is a next word, and it is not a flag.
func (q *argQueue) atValue() bool { return len(*q) > 0 && !strings.HasPrefix((*q)[0], "-") }

func (q *argQueue) pop() string {
	word := (*q)[0]
	*q = (*q)[1:]
	return word
}

// popValue returns the value of flag d, which the command line has as word. The value follows an = in word, or else is
// the queue's next word.
func (q *argQueue) popValue(d flag, word string) (string, error) {
	typed, value, inline := strings.Cut(word, "=")
	readsStdin := d.arg == "[FILE]" && len(*q) > 0 && (*q)[0] == standardStream // "-" is a value here, not a flag
	switch {
	case d.arg == "" && inline && value != "true": // --execute=false must not execute
		return "", usagef("%s takes no value", typed)
	case d.arg == "":
		return "", nil
	case inline:
		return value, nil
	case d.valueIsOptional() && !q.atValue() && !readsStdin:
		return "", nil
	case len(*q) == 0:
		return "", usagef("%s needs a value", typed)
	}
	return q.pop(), nil
}

// parseFlags reads --name value, --name=value and the same with one dash.
func parseFlags(table []flag, args argQueue) (*flags, error) {
	table = slices.Concat(table, commonFlags)
	f := new(flags)
	for len(args) > 0 {
		if args.atValue() {
			f.strayWords = append(f.strayWords, args.pop())
			continue
		}

		word := args.pop()
		typed, _, _ := strings.Cut(word, "=")
		name := strings.TrimPrefix(typed[1:], "-")
		i := slices.IndexFunc(table, func(d flag) bool { return d.hasName(name) })
		if i < 0 {
			return nil, usagef("%s is not a recognized option", typed)
		}

		d := table[i]
		value, err := args.popValue(d, word)
		if err != nil {
			return nil, err
		}
		if err := f.add(d, typed, value); err != nil {
			return nil, err
		}
		for d.takesManyWords() && args.atValue() {
			f.given = append(f.given, givenFlag{d.name(), typed, args.pop()})
		}
	}
	return f, nil
}

// takeVerb turns the first stray word into a given flag of that name. The word must be one of the verbs.
func (f *flags) takeVerb(verbs []verb) error {
	var names []string
	for _, v := range verbs {
		names = append(names, v.name)
	}
	switch {
	case len(f.strayWords) == 0:
		return usagef("one of %s is missing", strings.Join(names, ", "))
	case !slices.Contains(names, f.strayWords[0]):
		return usagef("%q is none of %s", f.strayWords[0], strings.Join(names, ", "))
	case len(f.strayWords) > 1:
		return usagef("%q belongs to no flag", f.strayWords[1])
	}
	f.given = append(f.given, givenFlag{name: f.strayWords[0], typed: f.strayWords[0]})
	f.strayWords = nil
	return nil
}

// add validates a value of flag d, and records it.
func (f *flags) add(d flag, typed, value string) error {
	if value == "" && strings.HasSuffix(d.name(), "secret-file") { // an unset shell variable must not turn TLS off
		return usagef("%s needs a value", typed)
	}
	if bits := map[string]int{"INT": 32, "LONG": 64}[d.arg]; bits > 0 {
		if _, err := strconv.ParseInt(value, 10, bits); err != nil {
			return usagef("%s %q is not a whole number of %d bits", typed, value, bits)
		}
	}
	if f.hasFlag(d.name()) && f.flagText(d.name()) != value && !d.mayRepeat() {
		if d.name() == "add-config" { // the error must not quote the values, which may be passwords
			return usagef("%s is given twice; join its items with commas", typed)
		}
		return usagef("%s %q contradicts %s %q", typed, value, f.flagAsTyped(d.name()), f.flagText(d.name()))
	}
	f.given = append(f.given, givenFlag{d.name(), typed, value})
	return nil
}

// flagValues returns the values of the named flags, in the order of the command line.
func (f *flags) flagValues(names ...string) (values []string) {
	for _, g := range f.given {
		if slices.Contains(names, g.name) {
			values = append(values, g.value)
		}
	}
	return values
}

// hasFlag reports whether any of the flags is given.
func (f *flags) hasFlag(names ...string) bool { return len(f.flagValues(names...)) > 0 }

// flagText returns a flag's first value, or "" if the flag is not given.
func (f *flags) flagText(name string) string { return append(f.flagValues(name), "")[0] }

// flagNumber returns the value of an INT or LONG flag.
func (f *flags) flagNumber(name string, otherwise int64) int64 {
	n, err := strconv.ParseInt(f.flagText(name), 10, 64)
	if err != nil {
		return otherwise
	}
	return n
}

// flagAsTyped returns a flag as the user has spelled it.
func (f *flags) flagAsTyped(name string) string {
	for _, g := range f.given {
		if g.name == name {
			return g.typed
		}
	}
	return "--" + name
}

func joinAlternatives(names []string) string { return "--" + strings.Join(names, " or --") }

// exactlyOneOf returns an error unless exactly one of the flags is given.
func (f *flags) exactlyOneOf(names ...string) error {
	if !f.hasFlag(names...) {
		return usagef("%s is missing", joinAlternatives(names))
	}
	return f.atMostOneOf(names...)
}

// atMostOneOf returns an error if more than one of the flags is given.
func (f *flags) atMostOneOf(names ...string) error {
	for i, name := range names {
		if err := f.excludes(name, names[i+1:]...); err != nil {
			return err
		}
	}
	return nil
}

// excludes returns an error if name is given together with one of others.
func (f *flags) excludes(name string, others ...string) error {
	for _, other := range others {
		if f.hasFlag(name) && f.hasFlag(other) {
			return usagef("%s cannot be used with %s", f.flagAsTyped(other), f.flagAsTyped(name))
		}
	}
	return nil
}

// dependentFlags are flags of which each, if it is given, needs another flag.
type dependentFlags struct {
	line  *flags
	names []string
}

func (f *flags) ifGiven(names ...string) dependentFlags { return dependentFlags{f, names} }

func (deps dependentFlags) require(other string) error { return deps.requireAnyOf(other) }

func (deps dependentFlags) requireAnyOf(others ...string) error {
	for _, name := range deps.names {
		if deps.line.hasFlag(name) && !deps.line.hasFlag(others...) {
			return usagef("%s needs %s", deps.line.flagAsTyped(name), joinAlternatives(others))
		}
	}
	return nil
}

func (f *flags) refuseController() error {
	if f.hasFlag("bootstrap-controller") {
		return usagef("--bootstrap-controller: this program does not speak to KRaft's controllers, name a broker with --bootstrap-server")
	}
	return nil
}

// atLeast returns an error if the value of one of the flags is below least.
func (f *flags) atLeast(least int64, names ...string) error {
	for _, name := range names {
		if f.flagNumber(name, least) < least {
			return usagef("%s %s is less than %d", f.flagAsTyped(name), f.flagText(name), least)
		}
	}
	return nil
}

func (t *tool) help() string {
	var text strings.Builder
	fmt.Fprintf(&text, "vivarium %s %s", t.name, t.about)
	if t.script != "" {
		fmt.Fprintf(&text, ", as %s.sh does", t.script)
	}
	text.WriteString(".\n\n")
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	for _, v := range t.verbs {
		fmt.Fprintf(w, "  %s\t%s\n", v.name, v.help)
	}
	for _, d := range slices.Concat(t.flags, commonFlags) {
		if older := strings.Split(d.names, "|")[1:]; len(older) > 0 {
			d.help += " (also " + joinAlternatives(older) + ")"
		}
		fmt.Fprintf(w, "  --%s %s\t%s\n", d.name(), d.arg, d.help)
	}
	_ = w.Flush()
	return text.String()
}
