package overlay

import "context"

// A loadMany loads the keys that have a value.
type loadMany[V any] func(ctx context.Context, keys []string) (map[string]V, error)

// A read is one call of Get or GetMany, for the keys that had no hit. It never waits while it has a key to load, so two
// reads can't wait for each other. The store's lock guards it.
type read[V any] struct {
	store *store[V]
	// It is a call of GetMany.
	takesAbsences bool
	found         map[string]V
	turns         []*turn[V]
	// How many turns are not taken yet, and which of those are released.
	open     int
	released []*turn[V]
	// It has room for one signal, that a turn is released.
	wake chan struct{}
}

func newRead[V any](s *store[V]) *read[V] {
	return &read[V]{store: s, found: map[string]V{}, wake: make(chan struct{}, 1)}
}

// join is called under the lock.
func (r *read[V]) join(f *flight[V]) {
	t := &turn[V]{flight: f, read: r}
	r.turns = append(r.turns, t)
	r.open++
	f.join(t)
}

func (r *read[V]) handleRelease(t *turn[V]) {
	r.released = append(r.released, t)
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// complete fills found. It is called under the lock, which it releases while it waits or loads, and at its end.
func (r *read[V]) complete(ctx context.Context, load loadMany[V]) error {
	defer r.store.mu.Unlock()
	defer r.leave()
	// A caller that need not wait leaves it to the loader what to do about its context.
	var gaveUp error
	for {
		due := r.takeShared()
		switch {
		case r.open == 0:
			return nil
		case gaveUp != nil:
			return gaveUp
		case len(due) > 0:
			if err := r.load(ctx, due, load); err != nil {
				return err
			}
		default:
			r.wait(ctx)
		}
		gaveUp = ctx.Err()
	}
}

// takeShared takes the released turns for which there is a result, and returns the others.
func (r *read[V]) takeShared() (due []*turn[V]) {
	for _, t := range r.released {
		if result, exists := t.flight.resultFor(t); exists {
			r.take(t)
			r.add(result)
		} else {
			due = append(due, t)
		}
	}
	r.released = nil
	return due
}

// add takes nil for a key that is absent.
func (r *read[V]) add(result *loaded[V]) {
	if result != nil {
		r.found[result.key] = result.value
	}
}

func (r *read[V]) take(t *turn[V]) {
	t.isTaken = true
	r.open--
}

func (r *read[V]) wait(ctx context.Context) {
	r.store.mu.Unlock()
	defer r.store.mu.Lock()
	select {
	case <-r.wake:
	case <-ctx.Done():
	}
}

// load calls the loader once.
func (r *read[V]) load(ctx context.Context, due []*turn[V], load loadMany[V]) (err error) {
	call := &loaderCall{store: r.store, outer: enclosingCall(ctx)}
	keys := make([]string, len(due))
	for index, t := range due {
		r.take(t)
		t.flight.begin(t)
		keys[index] = t.flight.key
	}
	r.store.stats.Loads++
	r.store.countLoaders(1)

	var values map[string]V
	hasReturned := false
	r.store.mu.Unlock()
	// It is deferred, since the loader may panic.
	defer func() {
		call.hasEnded.Store(true)
		isCancelled := !hasReturned || (err != nil && ctx.Err() != nil)
		r.store.mu.Lock()
		r.store.countLoaders(-1)
		for _, t := range due {
			switch value, exists := values[t.flight.key]; {
			case isCancelled:
				t.flight.removeLoader(t)
			case err != nil:
				t.flight.fail(t)
			case exists:
				r.add(t.flight.succeed(t, &loaded[V]{key: t.flight.key, value: value, began: t.loadBegan}))
			default:
				r.add(t.flight.succeed(t, nil))
			}
		}
	}()
	values, err = load(context.WithValue(ctx, loaderCallKey{}, call), keys)
	hasReturned = true
	return err
}

func (r *read[V]) leave() {
	for _, t := range r.turns {
		if !t.isTaken {
			t.flight.leave(t)
		}
	}
}
