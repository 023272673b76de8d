import sqlalchemy as sa
from alembic import op

revision, down_revision = "1", None
kind = sa.Enum("credit", "debit", name="kind")


def upgrade():
    op.create_table(
        "account",
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("name", sa.String(50), nullable=False),
        sa.Column("balance", sa.Numeric(12, 2), nullable=False),
    )
    op.create_table(
        "entry",
        sa.Column("id", sa.Uuid, primary_key=True),
        sa.Column("account_id", sa.Integer, nullable=False),
        sa.Column("kind", kind, nullable=False),
        sa.Column("amount", sa.Numeric(12, 2), nullable=False),
        sa.ForeignKeyConstraint(["account_id"], ["account.id"], ondelete="CASCADE"),
    )


def downgrade():
    op.drop_table("entry")
    op.drop_table("account")
    kind.drop(op.get_bind())
