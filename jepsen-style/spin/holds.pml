/* Holds: a client that believes that it holds a lock does hold it, and it leaves nothing behind.

   One session acquires one lock with the numbers 0 and 1, also at the same time. Each request can arrive at any later
   time, any number of times, or never; so can each response. An operator revokes at any time. Another client takes the
   lock whenever the session does not have it. Time advances in steps, at the same rate for client and cluster. */

#include "common.h"

mtype = {
  numbers,        /* a request is for one hold, not for "the lock of this session" */
  used_numbers,   /* the session remembers a number that was released, also before its acquire */
  secret,         /* other clients cannot release */
  only_longer,    /* a renewal never shortens the deadline */
  kept_deadline,  /* a revoked hold keeps the deadline that it had */
  naming,         /* a renewal must name every revoked hold */
  lost_first,     /* the client treats a number as lost before it names it, whatever response follows */
  from_sending    /* the client counts the TTL from the sending of a renewal */
}

#define END 4
#define TTL 2

/* The cluster. These are sets of numbers. */
byte waiting, granted, revoked, used;
byte deadline = TTL, revoked_deadline;

/* The client: the numbers that it has sent in acquires and releases, was granted, has lost, and names in renewals. */
byte acquired, released, received, lost, named;
byte own_deadline = TTL;

/* The network: responses by number, and the latest renewal. */
byte grants, refusals, release_responses;
byte sent_at, sent_names, sent_ttl = TTL;
bit is_renewed;

byte now;
hidden byte one_holder, nothing_left;

#define IS_LIVE (now < deadline)
#define BELIEVED (now < own_deadline -> received & ~lost & ~released : 0)
#define MEANT(n) (OFF(numbers) -> 3 : ONLY(n))

inline renew(names, ttl, response) {
  if
  :: !OFF(naming) && revoked & ~names -> refusals = refusals | revoked
  :: else ->
       deadline = (now + ttl > deadline || OFF(only_longer) -> now + ttl : deadline);
       is_renewed = is_renewed | response
  fi
}

proctype hold(byte n) {
  do
  /* The client. */
  :: d_step { acquired = acquired | ONLY(n) }
  :: d_step { HAS(acquired, n) -> released = released | ONLY(n) }
  :: d_step { HAS(grants, n) -> received = received | ONLY(n) }
  :: d_step { HAS(refusals, n) ->
       lost = lost | (OFF(lost_first) -> received & ONLY(n) : ONLY(n));
       named = named | ONLY(n) }
  /* An acquire arrives, the queue moves, or the wait ends. */
  :: d_step { IS_LIVE && HAS(acquired & ~used, n) -> used = used | ONLY(n); waiting = waiting | ONLY(n) }
  :: d_step { IS_LIVE && HAS(waiting, n) && !granted ->
       waiting = waiting & ~ONLY(n); granted = ONLY(n); grants = grants | ONLY(n) }
  :: d_step { HAS(waiting, n) -> waiting = waiting & ~ONLY(n) }
  /* A release arrives. */
  :: d_step { IS_LIVE && (HAS(released, n) || OFF(secret)) ->
       waiting = waiting & ~MEANT(n); granted = granted & ~MEANT(n); revoked = revoked & ~MEANT(n);
       used = (OFF(used_numbers) -> used : used | ONLY(n));
       release_responses = release_responses | ONLY(n) }
  /* A revocation, and its deadline. */
  :: d_step { HAS(granted & ~revoked, n) ->
       revoked = revoked | ONLY(n); revoked_deadline = (OFF(kept_deadline) -> now : deadline) }
  :: d_step { HAS(granted & revoked, n) && now >= revoked_deadline ->
       granted = 0; revoked_deadline = 0 }
  od
}

init {
  atomic { run hold(0); run hold(1) }
  do
  :: d_step { now < END -> now++; granted = (IS_LIVE -> granted : 0) }
  /* The client sends a renewal, perhaps for a longer time, and gets its response. */
  :: d_step { now < own_deadline -> sent_at = now; sent_names = named; sent_ttl = TTL; is_renewed = 0 }
  :: d_step { now < own_deadline -> sent_at = now; sent_names = named; sent_ttl = TTL + 1; is_renewed = 0 }
  :: d_step { is_renewed && now < own_deadline -> own_deadline = (OFF(from_sending) -> now : sent_at) + sent_ttl }
  /* That renewal arrives, or a late copy of the first one. */
  :: d_step { IS_LIVE -> renew(sent_names, sent_ttl, 1) }
  :: d_step { IS_LIVE -> renew(0, TTL, 0) }
  :: d_step {
       one_holder = !(BELIEVED & ~granted);
       nothing_left = !(release_responses & (waiting | granted));
       assert(one_holder);
       assert(nothing_left) }
  od
}
