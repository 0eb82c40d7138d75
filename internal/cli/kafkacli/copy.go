package kafkacli

import (
	"cmp"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/cli/transfer"
	"github.com/vivarium-go/vivarium/mq"
)

// copyTool is "vivarium copy", which has no counterpart among Kafka's scripts. Package transfer does the work.
var copyTool = &tool{
	name: "copy", about: "copies topics to another cluster, with their settings, delayed messages, groups and queues", run: copyTopics,
	flags: []flag{
		{"from|bootstrap-server|server", "HOST:PORT", "brokers of the source"},
		{"to", "HOST:PORT", "brokers of the target"},
		{"from-config", "FILE", "properties of the source's client"},
		{"to-config", "FILE", "properties of the target's client; compression.type is lz4 unless they say otherwise"},
		{"from-secret-file|secret-file", "FILE", "the source's secret"},
		{"to-secret-file", "FILE", "the target's secret"},
		{"state", "DIR", "where the copy records its progress; a run with the same directory resumes from there"},
		{"topics", "PATTERN", "a regular expression for whole names; without it all topics but the internal ones"},
		{"groups", "PATTERN", "the same for groups; '' for none"},
		{"replication-factor", "INT", "of the topics that are created; without it the source's"},
		{"follow", "", "keep copying new records, topics and positions until interrupted"},
		{"verify", "", "copy nothing: compare what was copied"},
		{"accept", "KINDS", "what may be left behind, of delayed,groups,queues,records,security,settings"},
		{"timeout-ms", "INT", "give up when there is no progress for this many milliseconds; 120000"},
	},
}

func copyTopics(c *call) error {
	cfg, err := c.copyConfig()
	if err != nil {
		return err
	}

	from, errFrom := c.readSide("from")
	to, errTo := c.readSide("to")
	if err := cmp.Or(errFrom, errTo); err != nil {
		return err
	}

	if !to.has("compression.type") {
		to.set("compression.type", "lz4", "the default")
	}
	producer, err := producerConfig(to)
	if err != nil {
		return err
	}

	cfg.Compression = producer.Compression
	if cfg.Source, err = c.connectSide(from); err != nil {
		return fmt.Errorf("source: %w", err)
	}
	defer cfg.Source.Close()
	if cfg.Target, err = c.connectSide(to); err != nil {
		return fmt.Errorf("target: %w", err)
	}

	if c.hasFlag("verify") {
		sum, err := transfer.Verify(c.ctx, cfg)
		if err != nil {
			return err
		}
		c.printf("verified %s removed=%d behind=%d\n", counts(sum), sum.Removed, sum.Behind)
		c.printLeftBehind(sum)
		return nil
	}

	sum, err := transfer.Copy(c.ctx, cfg)
	if err != nil {
		if c.ctx.Err() != nil { // tool.exec does not print the error of an interrupted command
			c.printError(err)
		}
		return err
	}
	c.printf("copied %s\n", counts(sum))
	c.printLeftBehind(sum)
	return refuseUnaccepted(sum.Left, cfg.Accept)
}

func counts(s transfer.Summary) string {
	text := fmt.Sprintf("topics=%d partitions=%d records=%d positions=%d", s.Topics, s.Partitions, s.Records, s.Positions)
	if s.Delayed > 0 || s.Queues > 0 {
		text += fmt.Sprintf(" delayed=%d queue-positions=%d", s.Delayed, s.Queues)
	}
	return text
}

func (c *call) printLeftBehind(s transfer.Summary) {
	for _, left := range s.Left {
		c.printf("%s\n", left)
	}
}

// refuseUnaccepted returns an error if a copy has left a kind of data behind that --accept does not list.
func refuseUnaccepted(left []transfer.Left, accepted []transfer.Kind) error {
	var kinds []string
	for _, l := range left {
		if !slices.Contains(accepted, l.Kind) {
			kinds = append(kinds, string(l.Kind))
		}
	}
	if len(kinds) == 0 {
		return nil
	}
	return fmt.Errorf("the copy is incomplete; --accept %s allows that", strings.Join(slices.Compact(kinds), ","))
}

// accepted reads --accept.
func (c *call) accepted() (kinds []transfer.Kind, _ error) {
	for _, word := range commaList(c.flagText("accept")) {
		if !slices.Contains(transfer.Kinds, transfer.Kind(word)) {
			return nil, usagef("--accept: %q is none of %v", word, transfer.Kinds)
		}
		kinds = append(kinds, transfer.Kind(word))
	}
	return kinds, nil
}

// copyConfig reads the flags that apply to the copy as a whole.
func (c *call) copyConfig() (transfer.Config, error) {
	if len(c.strayWords) > 0 {
		return transfer.Config{}, usagef("topics are chosen by --topics")
	}
	if c.flagText("state") == "" {
		return transfer.Config{}, usagef("--state is missing")
	}

	noProgressMax := milliseconds(c.flagNumber("timeout-ms", 120_000))
	if c.hasFlag("timeout-ms") {
		c.timeout = noProgressMax // for connecting too
	}
	topics, errTopics := c.chooser("topics")
	groups, errGroups := c.chooser("groups")
	if c.hasFlag("groups") && c.flagText("groups") == "" {
		groups = nil
	}
	accept, errAccept := c.accepted()
	cfg := transfer.Config{
		Dir: c.flagText("state"), Topics: topics, Groups: groups, Replicas: int(c.flagNumber("replication-factor", 0)), Follow: c.hasFlag("follow"),
		Accept: accept, Timeout: noProgressMax, Progress: c.showProgress("offsets"), Logger: slog.New(slog.NewTextHandler(warnings{c.screen}, nil)),
	}
	return cfg, cmp.Or(errTopics, errGroups, errAccept, c.excludes("verify", "follow"), c.atLeast(1, "replication-factor", "timeout-ms"))
}

// chooser returns a predicate for the names that match a flag's pattern. Without the flag all names match.
func (c *call) chooser(name string) (func(string) bool, error) {
	if !c.hasFlag(name) {
		return func(string) bool { return true }, nil
	}
	pattern, err := wholeMatch(c.flagText(name))
	if err != nil {
		return nil, usagef("%s: %v", c.flagAsTyped(name), err)
	}
	return pattern.MatchString, nil
}

// readSide returns the properties of the client that --from or --to is about.
func (c *call) readSide(side string) (*settings, error) {
	s, err := c.readSettings(side+"-config", "")
	if err != nil {
		return nil, err
	}
	s.secretFile = c.flagText(side + "-secret-file")
	if c.hasFlag(side) {
		s.set("bootstrap.servers", c.flagText(side), c.flagAsTyped(side))
	}
	if s.text("bootstrap.servers", "") == "" {
		return nil, usagef("--%s is missing", side)
	}
	return s, nil
}

// connectSide connects to one cluster, and replaces c.client. Only c.client is closed when the command ends, so the
// caller must close the client of the first side.
func (c *call) connectSide(s *settings) (*mq.Client, error) {
	c.clientProps = s
	err := c.connect("vivarium-copy")
	return c.client, err
}
