package selector

import (
	"fmt"
	"math"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

const steps = 1 << 20

var headers = amqpfield.Table{
	{Name: "colour", Value: amqpfield.String("grün")},
	{Name: "path", Value: amqpfield.String(`a"b\50%`)},
	{Name: "size", Value: amqpfield.Int32(3)},
	{Name: "huge", Value: amqpfield.Int(math.MaxInt64)},
	{Name: "weight", Value: amqpfield.Float(1.5)},
	{Name: "urgent", Value: amqpfield.Bool(true)},
}

// expand writes $name as an identifier.
func expand(term string) string {
	return regexp.MustCompile(`\$(\w+)`).ReplaceAllString(term, `{'ident',<<"$1">>}`)
}

// truthOf tells false from unknown by the term's negation.
func truthOf(t *testing.T, term string, headers amqpfield.Table) string {
	for truth, text := range map[string]string{"true": term + ".", "false": "{'not'," + term + "}."} {
		s, err := Parse(expand(text))
		require.NoError(t, err, text)
		if matches, _ := s.Matches(headers, steps); matches {
			return truth
		}
	}
	return "unknown"
}

var terms = map[string][]string{
	"true": {
		`'true'`, `true`, `$urgent`, `{'or',$none,$urgent}`, `{'is_null',$none}`, `{not_null, $size}`,
		`{'=',$colour,<<"grün">>}`, `{'<>',$colour,<<"">>}`, `{'=',$size,3.0}`, `{'<=',$size,3}`, `{'<',$weight,2.5E10}`,
		`{'=',{'/',$size,2},$weight}`, `{'=',{'-',$size},{'-',1,4}}`, `{'=',{'+',{'*',$size,2},{'+',1}},7}`,
		`{'>',$huge,9223372036854775806}`, `{'<',{'-',$huge,1},$huge}`, `{'>',{'*',$huge,2},$huge}`, `{'>',{'/',1,0},$huge}`,
		`{'between',$size,3,3}`, `{'not_between',$size,4,$none}`, `{'in',$colour,[<<"a">>,<<"grün">>]}`, `{'not_in',$colour,[]}`,
		`{'like',$colour,<<"gr_n">>,'no_escape'}`, `{'like',$path,<<"a\"b\\%!%">>,<<"!">>}`,
	},
	"false": {
		`'false'`, `{'and',$none,'false'}`, `{'not_null',$none}`, `{'>',$size,3}`, `{'<>',$urgent,'true'}`,
		`{'=',$size,<<"3">>}`, `{'<>',$size,<<"3">>}`, `{'>',$colour,1}`, `{'between',$weight,2,3}`, `{'in',$size,[<<"3">>]}`,
		`{'like',$colour,<<"gr!_n">>,<<"!">>}`, `{'not_like',$colour,<<"%">>,'no_escape'}`,
	},
	"unknown": {
		`$none`, `$size`, `{'and',$none,'true'}`, `{'or',$none,'false'}`, `{'=',$none,$none}`, `{'>',{'+',$colour,1},0}`,
		`{'=',{'/',0,0},1}`, `{'between',$none,1,2}`, `{'not_in',$none,[]}`, `{'not_like',$none,<<"a">>,'no_escape'}`,
	},
}

func TestOperators(t *testing.T) {
	for want, all := range terms {
		for _, term := range all {
			require.Equal(t, want, truthOf(t, term, headers), term)
			for end := range len(expand(term)) + 1 {
				_, err := Parse(expand(term)[:end])
				require.Error(t, err, "%s without its end", term)
			}
		}
	}
}

func TestFaultsAreNamed(t *testing.T) {
	for text, want := range map[string]string{
		`{'xor',1,2}.`:                 `offset 6 of the selector: unknown operator "xor"`,
		`{'not',1,2}.`:                 "want }",
		`size > 2`:                     `"size" is not a number`,
		`'true'. 1`:                    "text follows",
		`<<"\n">>.`:                    "backslash",
		`{'like',1,<<"a">>,<<"ab">>}.`: "the escape has 2 characters",
		strings.Repeat("{'not',", 200): "nested more than 128 deep",
		strings.Repeat(" ", 5000):      "5000 bytes",
	} {
		_, err := Parse(text)
		require.ErrorContains(t, err, want)
	}
}

func TestLikeAgreesWithRegularExpressions(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	draw := func(parts ...string) string {
		var text strings.Builder
		for range random.IntN(6) {
			text.WriteString(parts[random.IntN(len(parts))])
		}
		return text.String()
	}
	translate := strings.NewReplacer("!%", "%", "%", ".*", "_", ".")
	for range 3000 {
		like, text := draw("a", "é", "%", "_", "!%"), draw("a", "é", "%")
		want := regexp.MustCompile("^" + translate.Replace(like) + "$").MatchString(text)
		require.Equal(t, boolValue(want), (&evaluation{steps: steps}).like(text, newPattern(like, '!')), "%q LIKE %q", text, like)
	}
}

func TestWorkIsBounded(t *testing.T) {
	long := amqpfield.Table{{Name: "text", Value: amqpfield.String(strings.Repeat("a", 100<<10) + "b")}}
	const like = `{'like',$text,<<"%%%sb">>,'no_escape'}`
	require.Equal(t, "true", truthOf(t, fmt.Sprintf(like, "a"), long))
	require.Equal(t, "unknown", truthOf(t, fmt.Sprintf(like, strings.Repeat("a", 3000)), long))
}

func FuzzSelector(f *testing.F) {
	for _, all := range terms {
		for _, term := range all {
			f.Add(expand(term), "grün")
		}
	}
	f.Fuzz(func(t *testing.T, term, colour string) {
		s, err := Parse(term + ".")
		if err != nil {
			return
		}
		headers := headers.With("colour", amqpfield.String(colour))
		matches, _ := s.Matches(headers, steps)
		if negation, err := Parse("{'not'," + term + "}."); err == nil {
			negationMatches, _ := negation.Matches(headers, steps)
			require.False(t, matches && negationMatches)
		}
	})
}
