package zkcli

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/zk"
)

// call is one command with its options and arguments.
type call struct {
	*shell
	name string
	ctx  context.Context
	opts map[string]string
	args []string
}

func (c *call) hasOption(option string) bool {
	_, ok := c.opts[option]
	return ok
}

// version returns the value of -v, or zk.AnyVersion without it.
func (c *call) version() (int32, error) {
	text, ok := c.opts["v"]
	if !ok {
		return zk.AnyVersion, nil
	}
	n, err := strconv.ParseInt(text, 10, 32)
	if err != nil {
		return 0, fmt.Errorf("version %q is not a number", text)
	}
	return int32(n), nil
}

// watchOption returns the read option for -w, or for the deprecated argument "watch" after the path. removed is the
// event type to print when the watch is removed.
func (c *call) watchOption(removed string) []zk.ReadOption {
	if len(c.args) > 1 {
		options := "[-w]"
		if c.name == "get" {
			options = "[-s] [-w]"
		}
		c.stderr.println(fmt.Sprintf("'%s path [watch]' has been deprecated. Please use '%[1]s %s path' instead.", c.name, options))
	} else if !c.hasOption("w") {
		return nil
	}
	return []zk.ReadOption{zk.Watch(c.watcher(removed))}
}

// verb is one of zkCli's commands.
type verb struct {
	usage            string
	options          string // their names, with a colon after each that takes a value
	argsMin, argsMax int
	kind             verbKind
	run              func(*call) error
}

// unlimited is the argsMax of a command that ignores extra arguments, as most of zkCli's do.
const unlimited = -1

type verbKind int

const (
	online  verbKind = iota // needs a session
	onPath                  // needs a session, and its first argument is a path
	offline                 // needs nothing
)

var verbs map[string]verb

func init() { // breaks an initialization cycle: redo runs the other verbs
	verbs = map[string]verb{
		"addWatch":             {"[-m mode] path # optional mode is one of [PERSISTENT, PERSISTENT_RECURSIVE] - default is PERSISTENT_RECURSIVE", "m:", 1, 1, onPath, addWatch},
		"addauth":              {"scheme auth", "", 1, unlimited, online, addAuth},
		"close":                {"", "", 0, unlimited, online, func(c *call) error { c.close(); return nil }},
		"config":               {"[-c] [-w] [-s]", "c w s", 0, unlimited, online, showConfig},
		"connect":              {"host:port", "", 0, unlimited, offline, connectTo},
		"create":               {"[-s] [-e] [-c] [-t ttl] path [data] [acl]", "s e c t:", 1, unlimited, online, create},
		"delete":               {"[-v version] path", "v:", 1, unlimited, onPath, remove},
		"deleteall":            {"path [-b batch size]", "b:", 1, unlimited, onPath, removeAll},
		"delquota":             {"[-n|-b|-N|-B] path", "n b N B", 1, unlimited, online, delQuota},
		"get":                  {"[-s] [-w] [-b] [-x] path", "s w b x", 1, unlimited, onPath, get},
		"getAcl":               {"[-s] path", "s", 1, unlimited, onPath, getACL},
		"getAllChildrenNumber": {"path", "", 1, unlimited, onPath, countAll},
		"getEphemerals":        {"path", "", 0, unlimited, online, ephemerals},
		"history":              {"", "", 0, unlimited, offline, showHistory},
		"listquota":            {"path", "", 1, unlimited, online, listQuota},
		"ls":                   {"[-s] [-w] [-R] path", "s w R", 1, unlimited, onPath, list},
		"printwatches":         {"on|off", "", 0, unlimited, offline, printWatches},
		"quit":                 {"", "", 0, unlimited, offline, func(c *call) error { c.close(); c.quit = true; return nil }},
		"reconfig": {
			"[-s] [-v version] [[-file path] | [-members serverID=host:port1:port2;port3[,...]*]] | [-add serverId=host:port1:port2;port3[,...]]* [-remove serverId[,...]*]",
			"s v: file: members: add: remove:", 0, unlimited, online, reconfig,
		},
		"redo":          {"cmdno", "", 1, unlimited, offline, redo},
		"removewatches": {"path [-c|-d|-a] [-l]", "c d p r a l", 1, unlimited, onPath, removeWatches},
		"set":           {"path data [-s] [-v version] [-b]", "s v: b", 2, unlimited, onPath, setData},
		"setAcl":        {"[-s] [-v version] [-R] path acl", "s v: R", 2, unlimited, onPath, setACL},
		"setquota":      {"-n|-b|-N|-B val path", "n: b: N: B:", 1, unlimited, online, setQuota},
		"stat":          {"[-w] path", "w", 1, unlimited, onPath, stat},
		"sync":          {"path", "", 1, unlimited, onPath, syncPath},
		"version":       {"", "", 0, 0, offline, showVersion},
		"whoami":        {"", "", 0, unlimited, online, whoAmI},
	}
}

// usageMore has the lines that follow the usage of some commands.
var usageMore = map[string]string{
	"get": " -b   Output data in base64 format\n -s   Print znode stats additionally\n -w   Watch for changes on the znode\n -x   Output data in hexdump format\n",
	"set": " -b         Supply data in base64 format\n -s         Print znode stats additionally\n -v <arg>   Set with an expected version\n",
}

// usageOf returns the error that prints a command's usage.
func usageOf(name string) usageError {
	text := name + " " + verbs[name].usage
	if more, ok := usageMore[name]; ok {
		text += "\n" + more
	}
	return usageError{text}
}

// help lists the commands.
func help() string {
	var b strings.Builder
	b.WriteString("vivarium cli -server host:port[,host:port…][/chroot] [command]")
	for _, name := range slices.Sorted(maps.Keys(verbs)) {
		b.WriteString("\n\t" + name + " " + verbs[name].usage)
	}
	return b.String()
}

const ttlMax = 1<<40 - 1 // milliseconds; ZooKeeper's limit

// createMode returns the mode that the options of create ask for.
func (c *call) createMode() (mode zk.CreateMode, _ error) {
	sequential := c.hasOption("s")
	ephemeral := c.hasOption("e")
	container := c.hasOption("c")
	ttl, hasTTL := c.opts["t"]
	switch {
	case container && (sequential || ephemeral):
		return mode, cliError("-c cannot be combined with -s or -e. Containers cannot be ephemeral or sequential.")
	case hasTTL && ephemeral:
		return mode, cliError("TTLs cannot be used with Ephemeral znodes")
	case hasTTL && container:
		return mode, cliError("TTLs cannot be used with Container znodes")
	case hasTTL:
		ms, err := strconv.ParseInt(ttl, 10, 64)
		if err != nil {
			return mode, cliError("-t argument must be a long value")
		}
		if ms <= 0 || ms > ttlMax {
			return mode, cliError(fmt.Sprintf("ttl must be positive and cannot be larger than: %d", int64(ttlMax)))
		}
		mode = zk.PersistentTTL(time.Duration(ms) * time.Millisecond)
		if sequential {
			mode = zk.PersistentSequentialTTL(time.Duration(ms) * time.Millisecond)
		}
	case container:
		mode = zk.Container
	case sequential && ephemeral:
		mode = zk.EphemeralSequential
	case sequential:
		mode = zk.PersistentSequential
	case ephemeral:
		mode = zk.Ephemeral
	}
	return mode, nil
}

func create(c *call) error {
	checked := c.args[0]
	if c.hasOption("s") {
		checked += "1" // the server appends the sequence number
	}

	if err := checkPath(checked); err != nil {
		return err
	}
	mode, err := c.createMode()
	if err != nil {
		return err
	}

	var data []byte
	var acl []zk.ACL
	if len(c.args) > 1 {
		data = []byte(c.args[1])
	}

	if len(c.args) > 2 {
		if acl, err = parseACL(c.args[2]); err != nil {
			return err
		}
	}

	made, err := c.client.Create(c.ctx, c.args[0], data, mode, acl...)
	if err != nil {
		return withPath(c.args[0], err)
	}
	c.stderr.println("Created " + made)
	return nil
}

func get(c *call) error {
	data, st, err := c.client.Get(c.ctx, c.args[0], c.watchOption(dataWatchRemoved)...)
	if err != nil {
		return withPath(c.args[0], err)
	}
	if data == nil {
		data = []byte("null")
	}
	switch {
	case c.hasOption("x"):
		c.stdout.println(hexDump(data))
	case c.hasOption("b"):
		c.stdout.println(base64.StdEncoding.EncodeToString(data))
	default:
		c.stdout.printData(string(data))
	}
	c.printStatIfAsked(st)
	return nil
}

func setData(c *call) error {
	version, err := c.version()
	if err != nil {
		return err
	}
	data := []byte(c.args[1])
	if c.hasOption("b") {
		if data, err = base64.StdEncoding.DecodeString(c.args[1]); err != nil {
			return err
		}
	}
	st, err := c.client.Set(c.ctx, c.args[0], data, version)
	if err != nil {
		return withPath(c.args[0], err)
	}
	c.printStatIfAsked(st)
	return nil
}

func remove(c *call) error {
	if len(c.args) > 1 {
		c.stderr.println("'delete path [version]' has been deprecated. Please use 'delete [-v version] path' instead.")
		if !c.hasOption("v") {
			c.opts["v"] = c.args[1]
		}
	}
	version, err := c.version()
	if err != nil {
		return err
	}
	return withPath(c.args[0], c.client.Delete(c.ctx, c.args[0], version))
}

func list(c *call) error {
	if c.hasOption("R") {
		return c.listAll()
	}
	names, st, err := c.client.Children(c.ctx, c.args[0], c.watchOption(childWatchRemoved)...)
	if err != nil {
		return withPath(c.args[0], err)
	}
	slices.Sort(names)
	c.printList(names)
	c.printStatIfAsked(st)
	return nil
}

func (c *call) printList(names []string) {
	if !c.json {
		c.stdout.println("[" + strings.Join(names, ", ") + "]")
		return
	}
	text, _ := json.Marshal(append([]string{}, names...)) // strings always encode
	c.stdout.println(string(text))
}

func stat(c *call) error {
	st, err := c.client.Exists(c.ctx, c.args[0], c.watchOption(dataWatchRemoved)...)
	if err != nil {
		return withPath(c.args[0], err)
	}
	c.stdout.println(statText(st))
	return nil
}

// printStatIfAsked prints st if the command has the option -s.
func (c *call) printStatIfAsked(st zk.Stat) {
	if c.hasOption("s") {
		c.stdout.println(statText(st))
	}
}

func getACL(c *call) error {
	acl, st, err := c.client.ACL(c.ctx, c.args[0])
	if err != nil {
		return withPath(c.args[0], err)
	}
	for _, a := range acl {
		c.stdout.println(fmt.Sprintf("'%s,'%s\n: %s", escape.Name(a.ID.Scheme), escape.Name(a.ID.ID), a.Perms))
	}
	c.printStatIfAsked(st)
	return nil
}

func setACL(c *call) error {
	acl, err := parseACL(c.args[1])
	if err != nil {
		return err
	}
	version, err := c.version()
	if err != nil {
		return err
	}
	if c.hasOption("R") {
		return c.setAllACL(version, acl)
	}
	st, err := c.client.SetACL(c.ctx, c.args[0], version, acl...)
	if err != nil {
		return withPath(c.args[0], err)
	}
	c.printStatIfAsked(st)
	return nil
}

// parseACL reads scheme:id:perms[,scheme:id:perms…].
func parseACL(text string) (acl []zk.ACL, err error) {
	for one := range strings.SplitSeq(text, ",") {
		first := strings.IndexByte(one, ':')
		last := strings.LastIndexByte(one, ':')
		if first < 0 || first == last {
			return nil, fmt.Errorf("%s does not have the form scheme:id:perm", one)
		}
		var perms zk.Perm
		for _, r := range one[last+1:] {
			p, ok := map[rune]zk.Perm{'r': zk.PermRead, 'w': zk.PermWrite, 'c': zk.PermCreate, 'd': zk.PermDelete, 'a': zk.PermAdmin}[r]
			if !ok {
				return nil, cliError("Unknown perm type: " + string(r))
			}
			perms |= p
		}
		acl = append(acl, zk.ACL{Perms: perms, ID: zk.ID{Scheme: one[:first], ID: one[first+1 : last]}})
	}
	return acl, nil
}
