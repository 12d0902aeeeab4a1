/*
** Declares the functions of `src/stand-ins/sqlite/depth.c` that SQLite's patched source calls. They are documented there.
*/

struct Column;
struct Expr;
struct Parse;
struct Select;
struct Table;
struct Trigger;
struct TriggerPrg;
struct Vdbe;
struct Walker;
struct sqlite3;

static int heightOfTree(const struct Expr*);
static int heightOfQuery(const struct Select*);
static int isTooHigh(struct sqlite3*, int, const struct Select*);
static int expandCounted(struct Walker*, struct Select*);
static void walkViewCounted(struct Walker*, struct Select*);
static struct Table *nameColumnsCounted(struct Parse*, struct Select*);
static void codeGeneratedCounted(struct Parse*, struct Table*, struct Column*, int);
static struct TriggerPrg *codeTriggerCounted(struct Parse*, struct Trigger*, struct Table*, int);
static int connectCounted(struct Parse*, struct Table*);
static int execCounted(struct Vdbe*);
static int isNestedTooDeep(struct Vdbe*);
