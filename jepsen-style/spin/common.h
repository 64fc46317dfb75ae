/* Sets of up to four nodes or disks, as bits. */
#define ONLY(i) (1 << (i))
#define HAS(set, i) ((set) >> (i) & 1)
#define SIZE(set) (HAS(set, 0) + HAS(set, 1) + HAS(set, 2) + HAS(set, 3))
#define IS_MAJORITY(set, voters) (2 * SIZE((set) & (voters)) > SIZE(voters))
#define ANY(test) (test(0) || test(1) || test(2) || test(3))
#define THOSE(test) (test(0) | test(1) << 1 | test(2) << 2 | test(3) << 3)

/* Each model lists its guards in an mtype. -DWITHOUT=name turns one of them off. */
#ifndef WITHOUT
#define WITHOUT 0
#endif
#define OFF(guard) (WITHOUT == guard)
