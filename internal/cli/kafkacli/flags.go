package kafkacli

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
)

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

// parseFlags reads --name value, --name=value and the same with one dash.
func parseFlags(table []flag, args []string) (*flags, error) {
	table = slices.Concat(table, commonFlags)
	f := new(flags)
	isValue := func() bool { return len(args) > 0 && !strings.HasPrefix(args[0], "-") }
	next := func() (word string) {
		word, args = args[0], args[1:]
		return word
	}

	for len(args) > 0 {
		if isValue() {
			f.strayWords = append(f.strayWords, next())
			continue
		}

		typed, value, inline := strings.Cut(next(), "=")
		name := strings.TrimPrefix(typed[1:], "-")
		i := slices.IndexFunc(table, func(d flag) bool { return slices.Contains(strings.Split(d.names, "|"), name) })
		if i < 0 {
			return nil, usagef("%s is not a recognized option", typed)
		}

		d := table[i]
		switch optional := strings.HasPrefix(d.arg, "["); {
		case d.arg == "" && inline && value != "true": // --execute=false must not execute
			return nil, usagef("%s takes no value", typed)
		case d.arg == "":
			value = ""
		case inline, optional && !isValue():
		case len(args) == 0:
			return nil, usagef("%s needs a value", typed)
		default:
			value = next()
		}

		if value == "" && strings.HasSuffix(name, "secret-file") { // a variable that is not set must not turn TLS off
			return nil, usagef("%s needs a value", typed)
		}
		if err := f.add(d, typed, value); err != nil {
			return nil, err
		}
		for strings.HasSuffix(d.arg, "+") && isValue() {
			f.given = append(f.given, givenFlag{d.name(), typed, next()})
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

func (f *flags) add(d flag, typed, value string) error {
	if bits := map[string]int{"INT": 32, "LONG": 64}[d.arg]; bits > 0 {
		if _, err := strconv.ParseInt(value, 10, bits); err != nil {
			return usagef("%s %q is not a whole number of %d bits", typed, value, bits)
		}
	}
	if f.hasFlag(d.name()) && f.flagText(d.name()) != value && !strings.ContainsAny(d.arg, "…+") {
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

// needsAnyOf returns an error if one of the space-separated names is given without any of others.
func (f *flags) needsAnyOf(names string, others ...string) error {
	for name := range strings.FieldsSeq(names) {
		if f.hasFlag(name) && !f.hasFlag(others...) {
			return usagef("%s needs %s", f.flagAsTyped(name), joinAlternatives(others))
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

// commaList returns the items between commas, without blanks around them and without empty ones.
func commaList(text string) (items []string) {
	for item := range strings.SplitSeq(text, ",") {
		if item = strings.TrimSpace(item); item != "" {
			items = append(items, item)
		}
	}
	return items
}

// parseIDs reads ids of brokers or numbers of partitions.
func parseIDs(text, separator string) (ids []int32, _ error) {
	for item := range strings.SplitSeq(text, separator) {
		n, err := strconv.ParseUint(strings.TrimSpace(item), 10, 31)
		if err != nil {
			return nil, fmt.Errorf("%q is not a whole number from 0 up", item)
		}
		ids = append(ids, int32(n))
	}
	return ids, nil
}

func joinIDs(ids []int32) string {
	return strings.ReplaceAll(strings.Trim(fmt.Sprint(ids), "[]"), " ", ",")
}

// joinPairs writes KEY=VALUE in the order of the keys.
func joinPairs(values map[string]string, separator string) string {
	var pairs []string
	for _, key := range slices.Sorted(maps.Keys(values)) {
		pairs = append(pairs, key+"="+values[key])
	}
	return strings.Join(pairs, separator)
}

// wholeMatch compiles a regular expression that has to match all of a name.
func wholeMatch(expr string) (*regexp.Regexp, error) {
	if _, err := regexp.Compile(expr); err != nil { // a)|(b must not get out of the parentheses
		return nil, scriptErrorf("%s is an invalid regex.", expr)
	}
	return regexp.Compile("^(?:" + expr + ")$")
}

// topicPattern is wholeMatch for a list of expressions with commas, which may be in quotes.
func topicPattern(list string) (*regexp.Regexp, error) {
	return wholeMatch(strings.Trim(strings.NewReplacer(",", "|", " ", "").Replace(strings.TrimSpace(list)), `"'`))
}
