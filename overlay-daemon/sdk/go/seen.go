package overlay

import "hash/maphash"

// Repeats are recognised among so many messages.
const maxSeen = 10_000

// An identity is what a message has in common with its repeats.
type identity struct{ topic, source, id string }

// A fingerprint has two hashes of an identity. Their seeds are random, so no publisher can choose ids that collide.
type fingerprint [2]uint64

var fingerprintSeeds = [2]maphash.Seed{maphash.MakeSeed(), maphash.MakeSeed()}

// A seenSet has the latest messages of a subscription. When it is full, it evicts the oldest.
type seenSet struct {
	members map[fingerprint]struct{}
	// The members in the order of their arrival, as a ring.
	ring   []fingerprint
	oldest int
}

func newSeenSet() seenSet { return seenSet{members: map[fingerprint]struct{}{}} }

// add reports whether the message is new.
func (s *seenSet) add(message identity) bool {
	key := fingerprint{maphash.Comparable(fingerprintSeeds[0], message), maphash.Comparable(fingerprintSeeds[1], message)}
	countBefore := len(s.members)
	s.members[key] = struct{}{}
	if len(s.members) == countBefore {
		return false
	}
	if len(s.ring) < maxSeen {
		s.ring = append(s.ring, key)
		return true
	}
	delete(s.members, s.ring[s.oldest])
	s.ring[s.oldest] = key
	s.oldest = (s.oldest + 1) % maxSeen
	return true
}
