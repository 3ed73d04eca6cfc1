"""Requests of a small web application, sent by real ORMs. As with sqlcommenter, every statement ends with a different trace comment."""

import secrets
from urllib.parse import urlsplit

import django
import sqlalchemy
from django.conf import settings
from django.db import connections, models, transaction
from sqlalchemy import orm

SEARCH = "a_b"
"""The ORMs escape the underscore for LIKE."""


def traced(sql):
    return f"{sql} /*controller='inbox',traceparent='00-{secrets.token_hex(16)}-{secrets.token_hex(8)}-01'*/"


class Django:
    """Sends literals in simple queries. `urls` maps aliases to servers, and there can be one instance per process."""

    def __init__(self, urls):
        def options(url):
            login = {"USER": url.username, "PASSWORD": url.password, "HOST": url.hostname, "PORT": url.port}
            return {"ENGINE": "django.db.backends.postgresql", "NAME": url.path[1:], **login}

        settings.configure(DATABASES={"default": {}, **{alias: options(urlsplit(url)) for alias, url in urls.items()}})
        django.setup()

        class Message(models.Model):
            id = models.BigIntegerField(primary_key=True)
            user_id = models.BigIntegerField()
            tokens = models.IntegerField()
            body = models.TextField()

            class Meta:
                app_label, db_table = "loadtest", "messages"

        self._messages = Message.objects
        for alias in urls:
            connections[alias].execute_wrappers.append(lambda execute, sql, *rest: execute(traced(sql), *rest))

    def request(self, alias, user):
        """Returns the number of statements, with BEGIN and COMMIT."""
        own = self._messages.using(alias).filter(user_id=user)
        latest = list(own.exclude(body__contains=SEARCH).order_by("-id")[:5])
        own.count()
        with transaction.atomic(alias):
            own.get(id=latest[0].id)
            own.filter(id=latest[0].id).update(tokens=models.F("tokens") + 1)
        return 6


class _Base(orm.DeclarativeBase):
    pass


class _Message(_Base):
    __tablename__ = "messages"
    user_id = orm.mapped_column(sqlalchemy.BigInteger, primary_key=True)
    id = orm.mapped_column(sqlalchemy.BigInteger, primary_key=True)
    tokens = orm.mapped_column(sqlalchemy.Integer)
    body = orm.mapped_column(sqlalchemy.Text)


class SqlAlchemy:
    """Sends parameters through the extended protocol."""

    def __init__(self, urls):
        self._engines = {alias: sqlalchemy.create_engine(url.replace(":", "+psycopg:", 1)) for alias, url in urls.items()}
        for engine in self._engines.values():
            sqlalchemy.event.listen(engine, "before_cursor_execute", self._add_comment, retval=True)

    @staticmethod
    def _add_comment(connection, cursor, statement, parameters, context, many):
        return traced(statement), parameters

    def request(self, alias, user):
        with orm.Session(self._engines[alias]) as session:
            own = session.query(_Message).filter_by(user_id=user)
            latest = own.filter(~_Message.body.contains(SEARCH, autoescape=True)).order_by(_Message.id.desc()).limit(5).all()
            own.with_entities(sqlalchemy.func.count()).scalar()
            latest[0].tokens += 1
            session.commit()
        return 5
