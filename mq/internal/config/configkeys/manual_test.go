package configkeys

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/vivarium-go/vivarium/internal/testtools/script"
)

// ofGroupSetting matches the defaults and bounds of groups' settings, which the manual shows with those settings.
var ofGroupSetting = regexp.MustCompile(`^group\.(share|consumer)\..*\.(ms|limit|locks)$`)

// fallbacks are the keys whose values apply while a key is not set, whatever Kafka's default is.
var fallbacks = map[string]string{
	"group.consumer.max.size":                          "group.max.size",
	"share.coordinator.state.topic.min.isr":            "min.insync.replicas",
	"share.coordinator.state.topic.num.partitions":     "offsets.topic.num.partitions",
	"share.coordinator.state.topic.replication.factor": "offsets.topic.replication.factor",
	"transaction.state.log.min.isr":                    "min.insync.replicas",
}

func TestManualListsSettings(t *testing.T) {
	var fields, properties []string
	for _, k := range Keys {
		switch k.Use {
		case InField:
			fields = append(fields, fmt.Sprintf("| `%s` | `%s` | %s |\n", k.Name, k.Field, shownDefault(k)))
		case InProperties:
			if !strings.Contains(k.Doc, "no effect") && !ofGroupSetting.MatchString(k.Name) {
				properties = append(properties, fmt.Sprintf("| `%s` | %s |\n", k.Name, shownDefault(k)))
			}
		}
	}
	slices.Sort(fields)
	slices.Sort(properties)

	const page = "../../../docs/reference/settings.md"
	script.CheckPage(t, page, "fields", "| key | field | default |\n|---|---|---|\n"+strings.Join(fields, ""))
	script.CheckPage(t, page, "properties", "| key | default |\n|---|---|\n"+strings.Join(properties, ""))
}

func TestManualListsTopicSettings(t *testing.T) {
	var table strings.Builder
	table.WriteString("| key | default | meaning |\n|---|---|---|\n")
	for _, k := range TopicKeys {
		if strings.Contains(k.Doc, "stored") { // the page lists the keys without an effect apart
			continue
		}
		fallback := k.OwnDefault()
		if k.Name != "" {
			fallback = "`" + k.Name + "`"
		}
		fmt.Fprintf(&table, "| `%s` | %s | %s |\n", k.Topic, fallback, k.Doc)
	}
	script.CheckPage(t, "../../../docs/reference/settings.md", "topics", table.String())
}

// shownDefault returns a key's default in Go, followed by that of a file if it differs.
func shownDefault(k *Key) string {
	if fallback := fallbacks[k.Name]; fallback != "" {
		return "`" + fallback + "`"
	}

	shown := k.OwnDefault()
	inFile, applies := k.FileDefault()
	inField, _ := k.toFieldValue(number(inFile)) // 0 stands for our default
	if applies && inFile != shown && inField != 0 {
		shown += " (" + inFile + ")"
	}
	return strings.NewReplacer("9223372036854775807", "unlimited", "2147483647", "unlimited").Replace(shown)
}
