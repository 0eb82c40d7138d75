package kafkacli

import (
	"cmp"
	"strings"

	"github.com/vivarium-go/vivarium/mq"
)

var allGroupsTool = &tool{
	name: "groups", script: "kafka-groups", about: "lists the groups of all types", run: listAllGroups,
	flags: []flag{
		bootstrapFlag, secretFlag, configFileFlag, jsonFlag,
		{"list", "", "print each group with its type and protocol"},
		{"group-type", "TYPE", "only groups of this type: classic, consumer, share or streams"},
		{"protocol", "NAME", "only groups with this protocol type"},
		{"consumer", "", "only groups of consumers, under either protocol"},
		{"share", "", "only share groups"},
		{"streams", "", "only streams groups"},
	},
}

var allGroupTypes = []string{"Classic", "Consumer", "Share", "Streams"}

type groupTypeRow struct {
	Group    string `json:"group"`
	Type     string `json:"type"`
	Protocol string `json:"protocol"`
}

// matchesGroupFilters reports whether the flags select g.
func matchesGroupFilters(f *flags, g mq.GroupListing) bool {
	switch {
	case f.hasFlag("protocol") && g.ProtocolType != f.flagText("protocol"):
		return false
	case f.hasFlag("group-type"):
		return strings.EqualFold(g.Type, f.flagText("group-type"))
	case f.hasFlag("share"):
		return strings.EqualFold(g.Type, "share")
	case f.hasFlag("streams"):
		return strings.EqualFold(g.Type, "streams")
	case f.hasFlag("consumer"): // a group whose consumers only commit offsets, and never join, has no protocol type
		return strings.EqualFold(g.Type, "consumer") || g.ProtocolType == "consumer" || g.ProtocolType == ""
	}
	return true
}

func listAllGroups(c *call) error {
	kind := findIgnoringCase(allGroupTypes, c.flagText("group-type"))
	if c.hasFlag("group-type") && kind == "" {
		return usagef("--group-type %q is none of %s", c.flagText("group-type"), strings.Join(allGroupTypes, ", "))
	}

	err := cmp.Or(c.exactlyOneOf("list"), c.atMostOneOf("consumer", "share", "streams", "group-type"), c.atMostOneOf("consumer", "share", "streams", "protocol"))
	if err != nil {
		return err
	}
	if err := c.connect(adminClientID); err != nil {
		return err
	}

	all, err := c.client.ListGroups(c.stepContext())
	if err != nil {
		return err
	}

	var rows [][]string
	width := 20
	for _, g := range all {
		if !matchesGroupFilters(c.flags, g) {
			continue
		}
		addJSONRow(c, groupTypeRow{g.Group, g.Type, g.ProtocolType})
		rows = append(rows, []string{g.Group, findIgnoringCase(allGroupTypes, g.Type), g.ProtocolType})
		width = max(width, len([]rune(g.Group)), len([]rune(g.ProtocolType)))
	}

	text := table(rows, col("GROUP", width), col("TYPE", width), col("PROTOCOL", width))
	// Kafka's kafka-groups.sh ends each row but the titles with a blank. The type escapedText keeps printf from
	// escaping the line feeds.
	titles, body, _ := strings.Cut(string(text), "\n")
	c.printf("%s\n%s", titles, escapedText(strings.ReplaceAll(body, "\n", " \n")))
	return nil
}
