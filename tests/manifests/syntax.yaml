# YAML that kubectl reads in its own way. `overlay-operator inject` must pass it on with the same meaning.
apiVersion: example.org/v1
kind: Syntax
metadata: {name: syntax}
text: [12e4567, 1:30, 2027-01-01, 2027-01-01T00:00:00Z, 1.2.3, 0x, 0xg, 1e, -inf, nan, tRue, nULL, _1, ._1, +-1, =, <<]
numbers: [010, 08, 0o17, 0x1F, -0b11, +1, 1_000, 3.0, 1e3, .5, 1., -.5e-1, 1e21, 123456789012345678901234567890]
booleans: [y, N, yes, No, ON, off, True]
nulls: [~, null, NULL]
tags: [!!str 1, !!int "2", !!float 3, !!bool "yes", !!null "", !!binary aGk=, !other 4, ! 5]
keys: {on: a, 010: b, 1.10: c, 1e7: d, "yes": e, "<<": f, 2027-01-01: g}
base: &base {a: 1, b: 1}
merged: {a: 2, <<: [*base, {b: 3, c: 3}], c: 4}
&key anchored: &value b
aliases: {*key: *value}#comment
twice: 1
twice: 2
tab:	after the colon	# and before a comment
flow: [
a, b,
]
quoted: "not
indented \' \\' \x41 \_"
folded: >
  a
  b

    c
kept: |+
  a

indented: |2
    a
  	b
tabs: {
	"a": [
		"b"
	]
}
empty:
? explicit
: value
